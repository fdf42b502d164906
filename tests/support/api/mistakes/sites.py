"""Lists invalid trainings whose participants train at sites, and the expected error messages."""

from typing import Any

from tests.support.api.mistakes.base import Mistake, a_trainer, a_volume, participants

PINNED = f"registry.example/digits@sha256:{'0' * 64}"


def with_a_site(*, trainer: dict[str, Any] | None = None, **fields: Any) -> dict[str, Any]:
    """A valid spec whose participant north trains at the site hospital-a. fields: other fields of
    the participant north.
    """
    return {
        **a_trainer(**{"image": PINNED} | (trainer or {})),
        **participants({"site": "hospital-a", **fields}, {}),
        "quorum": {"deadline": "3h"},
        "exchange": {"claimName": "fedtrain-sites"},
    }


_SECRET = {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "hub", "key": "token"}}}
_IMAGE = (
    "spec.trainer.image: must end in a digest, because a site allows one image; write "
    "name@sha256:...",
)
_SECRETS = (
    "spec.trainer: volumes and env.valueFrom would read a site's Secrets and claims; remove them "
    "if a participant has a site",
)
_ONLY_THE_OWNER = (
    "spec.trainer: at a site, only the data owner sets podLabels, podAnnotations, "
    "serviceAccountName, resourceClaims and ipcLock; "
    "move them to the participants that have no site",
)
_NEEDS_MOUNT = (
    "spec.exchange.access: Served works neither with sites nor with several trainer.nodes; use one "
    "node for each participant, or a new training with access: Mounted",
)
_CLAIMS = [{"name": "nic", "resourceClaimTemplateName": "rdma"}]

OF_SITES = (
    Mistake("a site and a label", with_a_site(trainer={"podLabels": {"a": "b"}}), _ONLY_THE_OWNER),
    Mistake(
        "a site and an account", with_a_site(trainer={"serviceAccountName": "a"}), _ONLY_THE_OWNER
    ),
    Mistake("a site and IPC_LOCK", with_a_site(trainer={"ipcLock": True}), _ONLY_THE_OWNER),
    Mistake(
        "a site and a second network",
        with_a_site(trainer={"podAnnotations": {"k8s.v1.cni.cncf.io/networks": "ib"}}),
        _ONLY_THE_OWNER,
    ),
    Mistake(
        "a site whose participant claims a device",
        with_a_site()
        | participants({"site": "hospital-a", "trainer": {"resourceClaims": _CLAIMS}}, {}),
        _ONLY_THE_OWNER,
    ),
    Mistake(
        "a site without a deadline",
        with_a_site() | {"quorum": {}},
        (
            "spec.quorum.deadline: is missing; a site can be offline for a long time, so set one "
            "such as 3h",
        ),
    ),
    Mistake(
        "a site and a served exchange",
        with_a_site() | {"exchange": {"claimName": "fedtrain-sites", "access": "Served"}},
        _NEEDS_MOUNT,
    ),
    Mistake(
        "several nodes and a served exchange",
        participants({"trainer": {"nodes": 2}}, {})
        | {"exchange": {"size": "1Gi", "access": "Served"}},
        _NEEDS_MOUNT,
    ),
    Mistake(
        "a site and an exchange that the gateway cannot reach",
        with_a_site() | {"exchange": {"size": "1Gi"}},
        (
            "spec.exchange.claimName: is missing; sites reach only the gateway's volume, which is "
            "fedtrain-sites",
        ),
    ),
    Mistake(
        "a participant that chooses the data of its site",
        with_a_site(data={"claimName": "ct-scans"}),
        (
            "spec.participants[0].site: hospital-a chooses its own data, scratch, base and "
            "identity; remove these fields of the participant",
        ),
    ),
    Mistake("a site and an image by tag", with_a_site() | a_trainer(image="digits:1"), _IMAGE),
    Mistake(
        "a site and a digest without an image",
        with_a_site(trainer={"image": PINNED.removeprefix("registry.example/digits")}),
        _IMAGE,
    ),
    Mistake(
        "a site whose participant has another image by tag",
        with_a_site() | participants({"site": "hospital-a", "trainer": {"image": "ct:1"}}, {}),
        _IMAGE,
    ),
    Mistake(
        "a data set in the arguments of a site's trainer",
        with_a_site(trainer={"args": ["x" * 4000] * 17}),
        (
            "spec.participants[0].site: its trainer has 68183 bytes as JSON; a site gets at most "
            "65536, so put large values into a file of the image",
        ),
        theirs=None,
    ),
    Mistake(
        "a variable from a Secret of a site",
        with_a_site(trainer={"env": [_SECRET]}),
        _SECRETS,
    ),
    Mistake(
        "a volume of a site, in one participant's trainer",
        with_a_site()
        | participants({"site": "hospital-a", "trainer": {"volumes": [a_volume()]}}, {}),
        _SECRETS,
    ),
)
