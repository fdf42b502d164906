"""The warnings that a hosted pod may add to the result of a round or of an evaluation.

Each is a fixed reason, which the operator puts into words, so no text of a script leaves its pod.
They are not in the receipt, which is all that a site sends.
"""

WARNING_KEY = "warning"

REFERENCE_DIFFERS = "ReferenceDiffers"
"""The reference model of a trainer such as DPO's is not the training's initial model."""

NO_IMAGES = "NoImages"
"""The recipe reads images, but no record has one. A task with a privacy budget never says so."""

RECORDS_REPEATED = "RecordsRepeated"
"""At this round's speed, `recipe.duration` takes a language model beyond `MOST_EPOCHS`."""


SAME_BATCHES = "SameBatches"
FEWER_STEPS = "FewerSteps"
SCHEDULE_RESTARTS = "ScheduleRestarts"
SPLIT_CHANGES = "SplitChanges"
RANKS_DIFFER = "RanksDiffer"
SCORES_DIFFER = "ScoresDiffer"
NOISE_SEEDED = "NoiseSeeded"
OUTSIDE_MODEL = "OutsideModel"

SCRIPT_WARNINGS = {
    SAME_BATCHES: (
        "the rounds shuffle alike and end within an epoch, so the other records are never trained "
        "on; begin each round with `sampler.seed = rnd.seed` for a DistributedSampler (in "
        "Lightning, pass your own), `loader.set_epoch(rnd.seed)` for Accelerate's seedable "
        "sampler, or else `generator.manual_seed(rnd.seed)` for a generator that you pass to the "
        "DataLoader"
    ),
    FEWER_STEPS: (
        "the script takes far fewer optimizer steps than in its first round; if it counts steps or "
        "epochs, reset the counter inside the loop over rounds, as in `step = 0`"
    ),
    SCHEDULE_RESTARTS: (
        "the learning rate schedule restarts in every round, which resets the rate that the last "
        "one left; begin each round by setting its rate, as with timm's "
        "`scheduler.step((rnd.number - 1) * epochs_per_round)`, or create the schedule inside the "
        "loop as `LambdaLR(optimizer, lambda step: "
        "0.99 ** (step + (rnd.number - 1) * n))`, with your own formula, where n is how often a "
        "round calls `scheduler.step()`, or use `hf.train_across_rounds` for a Transformers Trainer"
    ),
    SPLIT_CHANGES: (
        "random_split gives other parts than in an earlier task, so test records get trained on; "
        "write `random_split(data, sizes, generator=torch.Generator().manual_seed(0))`"
    ),
    RANKS_DIFFER: (
        "the ranks ended with different weights, and only rank 0's are sent; train through "
        "`DistributedDataParallel(model)`, or set `trainer.processesPerNode: 1`"
    ),
    SCORES_DIFFER: (
        "the ranks returned different scores, and only rank 0's are reported; evaluate all records "
        "on every rank, or add up their sums and counts with `torch.distributed.all_reduce(totals)`"
    ),
    NOISE_SEEDED: (
        "the script seeds torch in a round, so whoever knows that seed can subtract Opacus's noise "
        "from the update, and its epsilon means nothing; remove `torch.manual_seed(...)` from the "
        "loop over rounds, or use `rnd.train_privately`"
    ),
    OUTSIDE_MODEL: (
        "an optimizer trains parameters beside the model's, which are not averaged, and which a "
        "new process loses; write `rounds(nn.ModuleDict({'model': model, 'other': other}))`, which "
        "`evaluate` then gets too. To keep a module at the participant, give that a scratch claim, "
        "and list `other.*` in spec.exchange.exclude"
    ),
}
"""The words for each habit of a script that goes wrong in rounds, for its log and the operator."""

RESULT_WARNINGS = (REFERENCE_DIFFERS, NO_IMAGES, RECORDS_REPEATED, *SCRIPT_WARNINGS)
