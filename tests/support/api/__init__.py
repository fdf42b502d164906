"""Invalid and randomly generated trainings, for the tests of the API's validation."""
