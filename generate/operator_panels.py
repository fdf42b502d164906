"""The panels of the dashboard for all trainings, the operator and the gateway."""

from collections.abc import Mapping

from generate.panels import Panel, best, count, or_none

TRAINING_KEY = "namespace, training"


def rate(metric: str, by: str = "", process: str = "operator") -> str:
    of = f"(rate(fedtrain_{process}_{metric}[$__rate_interval]))"
    return f"sum by ({by}) {of}" if by else f"sum{of}"


def quantiles(metric: str) -> dict[str, str]:
    bucket = rate(f"{metric}_seconds_bucket", "le")
    return {
        f"histogram_quantile({share}, {bucket})": name
        for share, name in ((0.5, "median"), (0.99, "99 %"))
    }


def memory_of(process: str, own: str) -> Panel:
    """A panel with the memory of a process. own: a metric that only this process exports."""
    query = f"process_resident_memory_bytes and on (job, instance) {own}"
    description = f"Memory of the {process}'s processes."
    return Panel("Memory", description, {query: "{{instance}}"}, "bytes", width=6)


def in_phases(pattern: str) -> str:
    """The number of trainings whose phase matches."""
    phases = best("training_phase", TRAINING_KEY, f'{{phase=~"{pattern}"}}')
    return f"count({phases} == 1)"


MAIN_METRIC = (
    f"max by ({TRAINING_KEY}, metric) (fedtrain_result_metric)"
    f" and on ({TRAINING_KEY}, metric) fedtrain_result_main_metric"
)
CAVEATS = best("result_caveat", f"{TRAINING_KEY}, caveat", "")

OPERATOR: Mapping[str, tuple[Panel, ...]] = {
    "At a glance": (
        count("Failed", "Trainings that have failed for good.", in_phases("Failed"), "red"),
        count(
            "Blocked", "Trainings that wait for somebody to act.", in_phases("Blocked"), "orange"
        ),
        count(
            "Running",
            "Trainings that make progress, or wait in a queue.",
            in_phases(".*ing"),
            "blue",
        ),
        Panel(
            "Operators",
            "Operators that hold their lease. There should be one for each installation.",
            {"sum(fedtrain_operator_leader) or vector(0)": "operators"},
            kind="stat",
            width=6,
            height=4,
            colors=((0, "red"), (1, "green")),
        ),
        Panel(
            "All trainings",
            "The score is that of the result. A training's name leads to its dashboard.",
            {
                f"{best('training_phase', f'{TRAINING_KEY}, phase', '')} == 1": "",
                best("training_reason", f"{TRAINING_KEY}, reason", ""): "",
                best("training_round", TRAINING_KEY, ""): "round",
                best("training_rounds", TRAINING_KEY, ""): "of",
                best("result_round", TRAINING_KEY, ""): "result's round",
                f"sum by ({TRAINING_KEY}) ({CAVEATS} > bool 0)": "caveats",
                MAIN_METRIC: "score",
            },
            kind="table",
            width=24,
            height=12,
        ),
    ),
    "Queue": (
        Panel(
            "Trainings",
            "Trainings that the operator knows, those that are due, and the longest wait.",
            {
                "sum(fedtrain_operator_queue_keys)": "known",
                "sum(fedtrain_operator_queue_depth)": "due",
                "max(fedtrain_operator_queue_oldest_seconds)": "oldest, in seconds",
            },
            right=("oldest, in seconds",),
        ),
        Panel(
            "Wait",
            "Time from when a training is due until the operator reconciles it.",
            quantiles("queue_duration"),
            "s",
        ),
        Panel(
            "Phases",
            "Number of trainings in each phase.",
            {
                "sum by (phase) (max by (namespace, training, phase) (fedtrain_training_phase))": (
                    "{{phase}}"
                )
            },
            stacked=True,
        ),
    ),
    "Reconciliations": (
        Panel(
            "Time of a reconciliation",
            "In a reconciliation, the operator reads a training, decides and writes.",
            quantiles("look_duration"),
            "s",
        ),
        Panel(
            "Failed reconciliations",
            "Failed reconciliations by reason, and their retries. Conflicts are harmless.",
            {
                or_none(rate("look_failures_total", "reason"), "reason"): "{{reason}}",
                rate("queue_retries_total"): "tried again",
            },
            "ops",
        ),
        Panel(
            "Writes",
            "Objects that the operator wrote for trainings.",
            {rate("writes_total", "what"): "{{what}}"},
            "ops",
        ),
    ),
    "API server": (
        Panel(
            "Requests",
            "Requests that the operator sent to the API server. Code 0: there was no answer.",
            {rate("api_requests_total", "verb, resource, code"): "{{verb}} {{resource}} {{code}}"},
            "reqps",
            width=12,
        ),
        Panel(
            "Answers",
            "Time in which 99 % of the requests were answered.",
            {
                "histogram_quantile(0.99, "
                f"{rate('api_request_duration_seconds_bucket', 'le, verb')})": "{{verb}}"
            },
            "s",
            width=12,
        ),
    ),
    "Process": (
        Panel(
            "Leader",
            "Number of processes with a lease, which drops for a moment during a rollout.",
            {"sum(fedtrain_operator_leader)": "leaders"},
            width=6,
        ),
        Panel(
            "Event loop",
            "Delay of the event loop. After 5 s the process is restarted.",
            {"max(fedtrain_operator_event_loop_lag_seconds)": "late"},
            "s",
            width=6,
        ),
        Panel(
            "Watches",
            "Age of the oldest watch. After 450 s the process is restarted.",
            {"max(fedtrain_operator_watch_age_seconds)": "age"},
            "s",
            width=6,
        ),
        memory_of("operator", "fedtrain_operator_leader"),
    ),
    "Gateway": (
        Panel(
            "Sites",
            "FederatedSites by state. A site that is Away may still train.",
            {"sum by (state) (max by (namespace, state) (fedtrain_gateway_sites))": "{{state}}"},
            width=6,
            stacked=True,
        ),
        Panel(
            "Requests of sites",
            "Answered requests of sites, by status code. Code 401: the site's key is unknown.",
            {rate("requests_total", "code", "gateway"): "{{code}}"},
            "reqps",
            width=6,
        ),
        Panel(
            "Transfers",
            "Bytes from sites, mostly updates, and bytes to sites, mostly global models.",
            {
                rate("received_bytes_total", process="gateway"): "from sites",
                rate("sent_bytes_total", process="gateway"): "to sites",
            },
            "Bps",
            width=6,
        ),
        memory_of("gateway", "fedtrain_gateway_sites"),
    ),
}
