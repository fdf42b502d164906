"""The Kubernetes resources of fedtrain.dev as frozen pydantic models, from which the CRDs and the
reference pages are generated.

    `training`     Defines FederatedTraining, the resource that a user applies.
    `trainer`      Defines the field spec.trainer, which says what runs at each participant.
    `strategy`     Defines the field spec.strategy, which says how updates become a global model.
    `aggregation`  Defines the fields spec.aggregation and spec.compression.
    `recipe`       Defines spec.recipe, and turns it into a command and parameters.
    `adapters`     Defines the fields spec.adapters and spec.model.base.
    `personal`     Defines the field spec.personalization.
    `privacy`      Defines the field spec.privacy.
    `sealing`      Defines validation rules for signed and sealed updates.
    `network`      Defines the field spec.network.
    `scheduling`   Defines the field spec.scheduling.
    `tracking`     Defines the field spec.tracking.
    `site`         Defines FederatedSite, and validation rules for participants at a site.
    `consent`      Defines FederatedConsent, in which an owner of data allows a training.
    `allowlist`    Defines FederatedAllowlist, which limits the Jobs of a site's agent.
    `status`       Defines the status of a FederatedTraining.
    `round`        Defines FederatedRound, the record of one round.
    `base`         Defines the base class of all pydantic models, and types that resources share.
    `describing`   Reads the descriptions of fields from the source code of the models.
    `fields`       Defines types that several fields of a training's spec share.
    `rules`        Defines validation rules that compare several fields of a training.
    `baselines`    Defines the field status.baselines.
    `measuring`    Defines validation rules for spec.evaluation, spec.stop and spec.keep.
    `admission`    Finds all mistakes in a FederatedTraining or FederatedSite.
    `metadata`     Finds mistakes in a training's name, labels and annotations.
    `changes`      Defines which fields users cannot change once a training has started.
    `policy`       Makes a ValidatingAdmissionPolicy for changes that the CRD cannot refuse.
    `sentences`    Turns pydantic errors into error messages for users.
    `crd`          Generates the CustomResourceDefinitions.

No module of `api` calls the API server, reads the clock or writes files.
"""

GROUP = "fedtrain.dev"
VERSION = "v1alpha1"
API_VERSION = f"{GROUP}/{VERSION}"
