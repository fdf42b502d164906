"""Tables of invalid trainings, each with the error messages that it must cause."""
