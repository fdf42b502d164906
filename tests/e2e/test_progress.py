"""A real Prometheus shows the progress of per-round, resident and site participants.

Run it with `-s` to see how good the expected end of a round was.
"""

from collections.abc import Iterator
from datetime import datetime

import pytest

from benchmarks.harness.certificates import a_certificate
from devcluster import cluster, dashboard_queries, settings, stack
from devcluster.layout import Layout
from devcluster.prometheus import Prometheus, prometheus
from tests.support import e2e
from tests.support.chart.expected import SILENT_PANELS
from tests.support.e2e_sites import fedtrain, install_site, is_asked
from tests.support.sites.tls_proxy import an_entrance

pytestmark = [pytest.mark.cluster, pytest.mark.release]

KINDS = ("per-round", "resident", "site")
TWO_MINUTES = {"STEPS": 1150}


@pytest.fixture(scope="module")
def metrics(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    """A Prometheus that has scraped a training of each kind, and a short one with baselines."""
    with e2e.own_cluster(Layout()) as created, prometheus(e2e.find_metrics()) as server:
        values = "--set=gateway.host=fed.example.org,gateway.exchange.size=1Gi"
        e2e.helm("upgrade", str(stack.CHART), "--reset-then-reuse-values", "--wait", values)
        gateway = stack.get("service", "fedtrain-gateway", "-n", e2e.NAMESPACE)["spec"]["clusterIP"]
        coordinator = settings.settings().number
        with cluster.temporary(Layout()):
            here = settings.settings().place.host_address
            certificate, key = a_certificate(tmp_path_factory.mktemp("tls"), here)
            with an_entrance(here, certificate, key, (gateway, 80)) as url:
                add_site = install_site(url, certificate)
                with settings.select(coordinator):
                    fedtrain(*add_site)
                    start_trainings(created.image)
                allow_with_loss("site.north")
                with settings.select(coordinator):
                    for name in (*KINDS, "compared"):
                        e2e.reaches(name, "Succeeded")
        yield server


def start_trainings(image: str) -> None:
    e2e.start_reporting("per-round", image, TWO_MINUTES)
    e2e.start_reporting("resident", image, TWO_MINUTES, pods="Resident")
    e2e.start_reporting(
        *("site", stack.load_script("05-sites"), TWO_MINUTES),
        participants=[{"name": "north", "site": "north"}],
        quorum={"deadline": "1h"},
        exchange={"claimName": "fedtrain-sites"},
    )
    e2e.start_reporting(
        *("compared", image, {"STEPS": 2}),
        rounds=8,
        pods="Resident",
        participants=[{"name": "north"}, {"name": "south"}],
        evaluation={"by": "Participants", "baselines": ["Initial", "Alone"]},
    )


def allow_with_loss(consent: str) -> None:
    e2e.create_claim("data")
    e2e.wait_until("the site is asked", is_asked, pause=2)
    fedtrain("consent", consent, "--data=data", "--live-loss", typed="y\n")


def follow(metrics: Prometheus, expression: str) -> dict[float, float]:
    """The values of the only series of an expression, by their time."""
    ((_, course),) = metrics.over(expression, seconds=1800)
    return course


@pytest.mark.parametrize("name", KINDS)
def test_step_loss_speed_and_time_left_move(metrics, name):
    of = f'{{training="{name}",participant="north",role="train"}}'
    step, loss, speed = (
        list(follow(metrics, f"fedtrain_task_{what}{of}").values())
        for what in ("step", "loss", "speed")
    )
    left = follow(metrics, f"fedtrain_task_expected_end_timestamp_seconds{of} - time()").values()
    first, *_, last = left
    print(
        f"\n{name}: {len(set(step))} steps from {step[0]:.0f} to {step[-1]:.0f}, loss {loss[0]} to "
        f"{loss[-1]}, {min(speed)} to {max(speed)} records/s, {first:.0f} to {last:.0f} s left"
    )
    assert len(set(step)) > 5
    assert step == sorted(step)
    assert loss[-1] < loss[0] / 2
    assert len(set(speed)) > 1
    assert last < first


@pytest.mark.parametrize("name", KINDS)
def test_a_first_round_has_an_expected_end_halfway_through(metrics, name):
    status = e2e.record_of(name, 1)["status"]
    began, ended = (
        datetime.fromisoformat(status[field]).timestamp() for field in ("startedAt", "publishedAt")
    )
    ends = follow(metrics, f'fedtrain_round_expected_end_timestamp_seconds{{training="{name}"}}')
    halfway = [end for at, end in ends.items() if 0 <= at - (began + ended) / 2 < 1]
    assert halfway, ends
    error = halfway[0] - ended
    own = f'fedtrain_task_expected_end_timestamp_seconds{{training="{name}",role="train"}}'
    *_, last_step = follow(metrics, own).values()
    print(
        f"\n{name}: the round took {ended - began:.0f} s, and the end that was expected halfway "
        f"was off by {error:+.0f} s ({abs(error) / (ended - began):.1%}); after the last step came "
        f"{ended - last_step:.0f} s, {status['durations']['Aggregating']:.0f} of them aggregating"
    )


def test_the_dashboard_has_an_answer_to_each_query(metrics):
    def list_silent(name: str) -> set[tuple[str, str]]:
        asked = dashboard_queries.expressions(e2e.NAMESPACE, name, pages=page)
        return {(one.panel, one.legend) for one in asked if not metrics.over(one.text, 1800, 2)}

    page = dashboard_queries.PAGES[:1]
    alone = 'fedtrain_baseline_metric{model="alone"}'
    e2e.wait_until("the last scrape", lambda: metrics.over(alone, 10, 2), seconds=60)
    silent = {panel for panel, _ in list_silent("per-round") & list_silent("compared")}
    assert silent == SILENT_PANELS
