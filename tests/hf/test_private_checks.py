"""The privacy guard has an answer for every argument of a Trainer."""

from dataclasses import fields

import pytest

pytestmark = [pytest.mark.thorough, pytest.mark.promise]

# Before you add a name, read what the Trainer does with it. If it can mix people, report on them or
# change a step in a way that the private steps ignore, refuse it in `private_checks` instead.
ACCEPTED = {
    "checked by other rules of the guard": "optim fsdp deepspeed parallelism_config",
    "the private steps apply them": """
        per_device_train_batch_size gradient_accumulation_steps num_train_epochs max_steps
        learning_rate lr_scheduler_type lr_scheduler_kwargs warmup_steps optim_args weight_decay
        adam_beta1 adam_beta2 adam_epsilon optim_target_modules label_smoothing_factor bf16 tf32
        activation_checkpointing activation_checkpointing_kwargs gradient_checkpointing
        gradient_checkpointing_kwargs use_cache use_cpu full_determinism remove_unused_columns
        label_names dataloader_num_workers dataloader_pin_memory dataloader_prefetch_factor
        dataloader_multiprocessing_context ddp_backend ddp_timeout local_rank""",
    "fedtrain draws the people and adds up their gradients itself": """
        seed data_seed average_tokens_across_devices accelerator_config dataloader_drop_last
        dataloader_persistent_workers dataloader_in_order ddp_find_unused_parameters
        ddp_bucket_cap_mb ddp_broadcast_buffers ddp_static_graph""",
    "the log goes to the scratch volume": """
        logging_strategy logging_steps logging_first_step log_on_each_node logging_nan_inf_filter
        log_level_replica disable_tqdm skip_memory_metrics""",
    "an evaluation's scores stay with the participant": """
        per_device_eval_batch_size prediction_loss_only eval_do_concat_batches
        eval_use_gather_object eval_accumulation_steps include_for_metrics batch_eval_metrics""",
    "details of what is refused": """
        torch_compile_backend torch_compile_mode liger_kernel_config run_name project
        trackio_space_id trackio_bucket_id trackio_static_space_id eval_steps eval_delay output_dir
        save_only_model save_steps save_on_each_node save_total_limit hub_token hub_private_repo
        hub_model_id hub_strategy hub_always_push hub_revision metric_for_best_model
        greater_is_better ignore_data_skip restore_callback_states_from_checkpoint
        length_column_name fsdp_config""",
    "only scripts read them": "do_train do_eval do_predict resume_from_checkpoint",
}


def test_every_training_argument_is_either_restricted_or_known_to_be_harmless():
    from transformers import TrainingArguments

    from fedtrain.hf.private_checks import _ARGUMENTS

    accepted = {name for names in ACCEPTED.values() for name in names.split()}
    assert not accepted & _ARGUMENTS.keys()
    assert not {field.name for field in fields(TrainingArguments)} - accepted - _ARGUMENTS.keys()
