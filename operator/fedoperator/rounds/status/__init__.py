"""What a training reports, and why it waits."""
