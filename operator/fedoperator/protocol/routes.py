"""The gateway's routes. Additions keep them at /v1, because both ends ignore what is new."""

import enum


class Route(enum.Enum):
    """The methods and the path of a request. Older agents use PUT instead of POST."""

    LISTING = "GET /v1/offers"
    """Returns the site's `Listing`. With `?after=MARK`, it first waits up to 10 s for a change."""
    PROGRESS = "POST PUT /v1/offers/{id}"
    """Stores a task's `Progress`."""
    LIVE_PROGRESS = "POST PUT /v1/offers/{id}/progress"
    """Takes a running task's `ProgressRecord`, if the listing has `takesProgress`."""
    MODEL_FILE = "GET /v1/offers/{id}/model/{file}"
    """Returns a file of the task's global model."""
    PATCHES = "GET /v1/offers/{id}/patches"
    """Lists the patches that lead to that model from the model `?from=`."""
    PATCH_FILE = "GET /v1/offers/{id}/patches/{round}/{file}"
    """Returns a file of a round's patch."""
    PATCH_BASE_FILE = "GET /v1/offers/{id}/patches/{round}/base/{file}"
    """Returns a file of the model that this patch applies to, to finish its download."""
    BASE_FILE = "GET /v1/offers/{id}/base/{file:.+}"
    """Returns a file of the task's base model."""
    OUTPUT = "POST /v1/offers/{id}/output"
    """Creates a staging `folder` for the task's output, or returns its published `receipt`."""
    OUTPUT_FILE = "POST PUT /v1/offers/{id}/output/{file}"
    """Stores a chunk in `?folder=`. The receipt comes last, and publishes the output."""
    RESULT_FILE = "GET /v1/trainings/{uid}/result/{file}"
    """Returns a file of the training's final model."""
    RESULT_PATCHES = "GET /v1/trainings/{uid}/patches"
    """Lists the patches that lead to the final model from the model `?from=`."""
    RESULT_PATCH_FILE = "GET /v1/trainings/{uid}/patches/{round}/{file}"
    """Returns a file of one of these patches."""
    RESULT_REPORT = "POST PUT /v1/trainings/{uid}/result"
    """Stores the site's `ResultReport`."""
    CHECK_REPORT = "POST /v1/trainings/{uid}/check"
    """Stores the site's `CheckReport`."""
    ROSTER = "GET /v1/trainings/{uid}/roster"
    """Returns the training's `ProposedRoster`, if its notice has `hasRoster`."""
    JOIN = "POST /v1/join"
    """Takes a `JoinRequest` of up to 4 KiB, with an invitation's token in place of the key, and
    returns a `JoinAnswer`. Each invitation gets 60 requests a minute, and all wrong tokens share
    another 60."""
    FILLER_DOWNLOAD = "GET /v1/filler"
    """Returns `?bytes=` of filler, with which `fedtrain site check` measures the connection."""
    FILLER_UPLOAD = "POST /v1/filler"
    """Discards up to 512 KiB of filler."""
    GOODBYE = "POST /v1/goodbye"
    """Notes that the site's agent is shutting down."""

    def __init__(self, request: str) -> None:
        *self.methods, self.path = request.split()
