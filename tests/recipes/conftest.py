from tests.support.recipes.prediction import predict  # noqa: F401
