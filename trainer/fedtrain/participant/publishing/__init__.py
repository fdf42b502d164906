"""The parts of a participant's result, which `exchange_store` puts together and publishes."""
