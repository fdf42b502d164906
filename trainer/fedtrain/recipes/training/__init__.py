"""What all recipes share: their settings, LoRA, batches, the Trainer, and its private variant."""
