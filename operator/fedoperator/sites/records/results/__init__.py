"""What a site keeps of the trainings that have ended."""
