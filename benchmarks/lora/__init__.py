"""A LoRA script and its small pretrained Llama, which tests/hf/test_example_scripts.py runs."""
