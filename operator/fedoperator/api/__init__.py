"""The Kubernetes resources of fedtrain.dev as frozen pydantic models.

The models are the one source of the CRDs (`codegen`), of client-side checks (`validation`) and of
the reference pages. Nothing here calls the API server, reads the clock or writes files, and the
only part of the SDK that it imports is `fedtrain.contract`.
"""

GROUP = "fedtrain.dev"
VERSION = "v1alpha1"
API_VERSION = f"{GROUP}/{VERSION}"
