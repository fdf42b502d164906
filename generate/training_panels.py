"""The panels of the dashboard for one training."""

from collections.abc import Mapping

from fedtrain.contract import MEMORIZATION_CAVEAT, Role
from generate.panels import OF_TRAINING, Panel, best, number, or_none, word

EACH = "participant"
OF_METRIC = '{namespace="$namespace",training="$training",metric=~"$metric"}'
TASK = "participant, role"
SHOWN = 10
"""The most participants in a panel about tasks, which has no room for a thousand."""

NO_SCORES = "Nothing was evaluated, or a privacy budget keeps the scores at the participants."
NO_PROGRESS = "No task is running, or a privacy budget hides its progress."
NO_UPDATES = "There is no update, or secure aggregation or shared noise hides single updates."
NO_SAMPLES = "There is no update, or it has shared noise, where nobody counts samples."
NO_BASELINES = "There are no baselines, or a privacy budget keeps their scores at the participants."
NO_END = "No estimate"
NO_DCGM = "No pod of this training has a GPU, or Prometheus does not scrape NVIDIA's DCGM exporter."
NO_CADVISOR = "No pod of this training is running, or Prometheus does not scrape the kubelets."

PODS = f"$training-({'|'.join(Role)})-[0-9]+-.*"
"""Matches the names of a training's pods, because DCGM and cAdvisor know no labels of pods."""


def label_totals() -> str:
    """The global model's metrics, with a label `total` that says what each of them is."""
    values = best("global_metric", "metric", f'{OF_METRIC[:-1]}, metric!~"memorization_.*"}}')
    counted = f"on (metric) ({best('global_metric_from_counts', 'metric', OF_METRIC)} == 1)"
    return " or ".join(
        f'label_replace({values} {operator} {counted}, "total", "{total}", "", "")'
        for operator, total in (("and", "over all records"), ("unless", "mean over participants"))
    )


def _of_figure(name: str) -> str:
    return f'{OF_TRAINING[:-1]}, metric="memorization_{name}"}}'


def of_each(
    title: str, description: str, metric: str, unit: str = "short", *, empty: str = ""
) -> Panel:
    """A panel with a line for each participant."""
    queries = {best(metric, EACH): "{{participant}}"}
    return Panel(title, description, queries, unit, width=6, empty=empty)


def of_tasks(title: str, description: str, query: str, unit: str, more: str = "") -> Panel:
    """A panel with a line for each of some tasks. more: what their legends end with."""
    queries = {query: "{{participant}} {{role}}" + more}
    return Panel(title, description, queries, unit, width=6, empty=NO_PROGRESS)


def of_model(model: str) -> str:
    return f'{OF_TRAINING[:-1]},model="{model}"}}'


def of_main_metric(expression: str, of: str = "training") -> str:
    return f"{expression} and on (metric) fedtrain_{of}_main_metric{OF_TRAINING}"


def of_baselines(title: str, description: str, metric: str, of: str) -> Panel:
    """A panel with a bar for each model. of: whose main metric it shows."""
    queries = {
        of_main_metric(best(metric, "metric, total", of_model(model)), of): (
            model + ": {{metric}}, {{total}}"
        )
        for model in ("initial", "alone", "together")
    }
    return Panel(title, description, queries, kind="bargauge", empty=NO_BASELINES)


def seconds_until(what: str, by: str = "") -> str:
    return f"clamp_min({best(f'{what}_expected_end_timestamp_seconds', by)} - time(), 0)"


def of_gpus(title: str, description: str, metric: str, unit: str) -> Panel:
    """A panel with a line for each GPU. Unless its monitor honors labels, Prometheus renames the
    exporter's `namespace` and `pod`."""
    own = f'{metric}{{namespace="$namespace",pod=~"{PODS}"}}'
    renamed = f'{metric}{{exported_namespace="$namespace",exported_pod=~"{PODS}"}}'
    both = f'{own} or label_replace({renamed}, "pod", "$1", "exported_pod", "(.*)")'
    queries = {f"max by (pod, gpu) ({both})": "{{pod}} GPU {{gpu}}"}
    return Panel(title, description, queries, unit, width=6, empty=NO_DCGM)


def of_pods(title: str, description: str, query: str, unit: str) -> Panel:
    """A panel with a line for each pod. `query` has {} in place of the selector."""
    selector = f'{{namespace="$namespace",pod=~"{PODS}",container!="",container!="POD"}}'
    queries = {f"sum by (pod) ({query.format(selector)})": "{{pod}}"}
    return Panel(title, description, queries, unit, width=6, empty=NO_CADVISOR)


PHASE = f"{best('training_phase', 'phase')} == 1"
MISSING = f"topk({SHOWN}, {best('participant_missing', 'participant, reason')})"
CAVEATS = f"{best('result_caveat', 'caveat')} > 0"
STAGES = best("task_stage", f"{TASK}, stage")
GAIN = " - ".join(
    best("participant_baseline_metric", "participant, metric", of_model(model))
    for model in ("together", "alone")
)

TRAINING: Mapping[str, tuple[Panel, ...]] = {
    "At a glance": (
        word(
            "Phase", "A blocked training can continue; its status says what to do.", PHASE, "phase"
        ),
        word(
            "Reason",
            "Reason of the phase; the status has a message, too.",
            or_none(best("training_reason", "reason"), "reason"),
            "reason",
        ),
        Panel(
            "Rounds published",
            "Newest model's round out of spec.rounds. A stop rule may end the training earlier.",
            {f"{best('global_model_round')} / {best('training_rounds')}": "published"},
            "percentunit",
            kind="gauge",
            width=4,
            height=4,
        ),
        Panel(
            "Result",
            "The score and round of the model that the training delivers. While rounds continue "
            "and that has no score, this is the last evaluated model.",
            {
                of_main_metric(best("result_metric", "metric"), "result"): "{{metric}}",
                best("result_round"): "round",
            },
            kind="stat",
            width=4,
            height=4,
            below=True,
            text="value_and_name",
            empty="No model yet, or the training cannot be reconciled.",
        ),
        number(
            "Round ends in",
            "Follows the participants' progress if all report any, and earlier rounds otherwise. "
            "With a privacy budget, it is known after round 1.",
            seconds_until("round"),
            "dtdurations",
            NO_END,
        ),
        number(
            "Training ends in",
            "The last evaluation, the baseline Alone and fine-tuning come after this.",
            seconds_until("training"),
            "dtdurations",
            NO_END,
        ),
        Panel(
            "Caveats of the result",
            "How many did not score it or have no update in it, whether it is worse than the "
            "initial model, how many labels nobody has tested, and at how many participants one "
            "can guess which records it was trained on. `fedtrain describe` has the names.",
            {or_none(CAVEATS, "caveat", "None known"): "{{caveat}}"},
            kind="stat",
            width=24,
            height=3,
            text="value_and_name",
            colors=((1, "orange"),),
        ),
        Panel(
            "Main metric by round",
            "The metric that `kubectl get` shows, for each of the last 50 evaluated rounds.",
            {of_main_metric(best("global_metric_by_round", "metric, round")): "{{metric}}"},
            kind="trend",
            below=True,
            empty=NO_SCORES,
        ),
        Panel(
            "Training loss",
            f"Mean loss of the last ten steps, for the {SHOWN} tasks with the highest.",
            {f"topk({SHOWN}, {best('task_loss', EACH)})": "{{participant}}"},
            below=True,
            empty="No task is training, or its loss is private: with a privacy budget, with secure "
            "aggregation, or at a site whose owner has not shared it.",
        ),
        of_baselines(
            "Initial, alone and together",
            "The main metric before training, after each participant has trained alone, and for "
            "the result. Alone is measured after the last round. `fedtrain describe` says "
            "whether a difference is more than chance.",
            "result_baseline_metric",
            of="result",
        ),
        Panel(
            "Slowest tasks",
            f"Time left in the current stage, for the {SHOWN} tasks that need longest.",
            {f"topk({SHOWN}, {seconds_until('task', TASK)})": "{{participant}} {{role}}"},
            "s",
            kind="bargauge",
            height=6,
            empty=NO_PROGRESS,
        ),
        Panel(
            "Missing",
            f"Up to {SHOWN} participants that this round has lost, waits for or leaves out.",
            {or_none(MISSING, EACH, "Nobody"): "{{participant}} {{reason}}"},
            kind="stat",
            height=6,
            text="name",
            colors=((1, "orange"),),
        ),
        Panel(
            "Epsilon",
            "The most that a person has spent in this training, and the budget. The other figures "
            "are for the end of the training, and infinity means that there is no guarantee; see "
            "status.guarantee. The epsilons of a model's earlier trainings add to these.",
            {
                best("training_epsilon"): "spent",
                best("training_epsilon_budget"): "budget",
                best("training_epsilon_bound"): "the budget does not hold; bound",
                best("training_epsilon_second_total"): "if secure aggregation fails",
            },
            kind="bargauge",
            height=6,
            empty="This training has no privacy budget.",
        ),
    ),
    "Tasks": (
        of_tasks(
            "Share of the stage",
            f"Finished steps or records out of all, for the {SHOWN} tasks furthest behind.",
            f"bottomk({SHOWN}, {best('task_step', TASK)} / {best('task_steps', TASK)})",
            "percentunit",
        ),
        of_tasks(
            "Speed",
            f"Tokens, records or steps per second, for the {SHOWN} slowest tasks.",
            f"bottomk({SHOWN}, {best('task_speed', f'{TASK}, unit')})",
            "short",
            ", {{unit}}/s",
        ),
        of_tasks(
            "Time since the last step",
            f"The {SHOWN} longest. Progress arrives about every ten seconds.",
            f"topk({SHOWN}, time() - {best('task_advanced_timestamp_seconds', TASK)})",
            "s",
        ),
        of_tasks(
            "GPU memory",
            f"The most that a task's first process has reserved, for the {SHOWN} largest.",
            f"topk({SHOWN}, {best('task_gpu_memory_bytes', TASK)})",
            "bytes",
        ),
        Panel(
            "Stages",
            "Tasks in each stage. With a privacy budget, a task is only Starting or Running.",
            {f"sum by (role, stage) ({STAGES})": "{{role}} {{stage}}"},
            width=16,
            height=4,
            stacked=True,
            empty="No participant has a task.",
        ),
        number(
            "Quorum misses",
            "How often the round in progress missed its quorum.",
            best("round_quorum_misses"),
        ),
        number(
            "Started",
            "Time of the operator's first reconciliation of the training.",
            f"{best('training_started_timestamp_seconds')} * 1000",
            "dateTimeFromNow",
        ),
    ),
    "Rounds": (
        Panel(
            "Rounds",
            "Rounds in progress, published and evaluated, and the number of abandoned rounds.",
            {
                best("training_round"): "in progress",
                best("global_model_round"): "published",
                best("global_metric_round"): "evaluated",
                best("training_abandoned_rounds"): "abandoned",
            },
        ),
        Panel(
            "Phases", "Phase of the training over time.", {PHASE: "{{phase}}"}, kind="statetimeline"
        ),
        Panel(
            "Age of the round",
            "Time since the round in progress began; empty between two rounds.",
            {f"time() - {best('round_started_timestamp_seconds')}": "age"},
            "s",
        ),
    ),
    "Metrics": (
        Panel(
            "Global model",
            "Metrics of the last evaluated global model, and its round on the right axis. Each is "
            "a mean over participants, unless it comes from counts and is over all records.",
            {
                label_totals(): "{{metric}}, {{total}}",
                best("global_metric_round"): "round",
            },
            below=True,
            right=("round",),
            empty=NO_SCORES,
        ),
        Panel(
            "Participants' metrics",
            "Metrics that each participant last reported from training or evaluation.",
            {
                best("participant_metric", "participant, role, metric", OF_METRIC): (
                    "{{participant}} {{role}} {{metric}}"
                )
            },
            below=True,
            empty=NO_SCORES,
        ),
        Panel(
            "Repeated records",
            "At each participant, the number of sampled training records in which a long passage "
            "was counted for the last evaluated model. The right axis has the highest AUC of "
            "telling training records from test records, for which 0.5 is chance. "
            f"{MEMORIZATION_CAVEAT}",
            {
                best(
                    "participant_metric", "participant", _of_figure("repeated")
                ): "{{participant}}",
                best("participant_metric", of=_of_figure("auc")): "highest AUC",
            },
            right=("highest AUC",),
            empty="Needs evaluation.memorization, which does not work with a privacy budget.",
        ),
        of_baselines(
            "Baselines and the last model",
            "Here, together is the last evaluated model, which need not be the result.",
            "baseline_metric",
            of="training",
        ),
        Panel(
            "Together minus alone",
            f"The main metric of the global model minus that of the participant's own, on its own "
            f"data, for the {SHOWN} largest differences in each direction.",
            {f"topk({SHOWN}, {GAIN}) or bottomk({SHOWN}, {GAIN})": "{{participant}} {{metric}}"},
            kind="bargauge",
            below=True,
            empty="Needs the baseline Alone, which follows the last round. With a privacy budget, "
            "scores stay at the participants.",
        ),
    ),
    "Participants": (
        Panel(
            "Participants of the round",
            "Participants of the round in progress, by state.",
            {
                best("round_participants", "state"): "{{state}}",
                best("round_quarantined"): "Quarantined",
            },
            stacked=True,
        ),
        Panel(
            "Lost",
            "Participants that the round in progress lost, by reason; invited participants; and"
            " repeated attempts.",
            {
                or_none(best("round_lost_participants", "reason"), "reason"): "{{reason}}",
                best("round_invited_participants"): "invited",
                best("round_retries"): "retries",
            },
        ),
        Panel(
            "Lost and left out",
            "Rounds that a participant lost in a row, and the last round of its quarantine.",
            {
                or_none(best("participant_rounds_lost", EACH), EACH): "{{participant}} lost",
                or_none(best("participant_quarantined_until_round", EACH), EACH): (
                    "{{participant}} out until"
                ),
            },
        ),
        of_each(
            "Share of the mean",
            "Weight of each update in the last mean; the sum is 1.",
            "participant_weight",
            "percentunit",
            empty=NO_SAMPLES,
        ),
        of_each(
            "Samples",
            "Samples in the last training of each participant.",
            "participant_samples",
            empty=NO_SAMPLES,
        ),
        of_each(
            "Training time",
            "Duration of the last training of each participant.",
            "participant_seconds",
            "s",
            empty="No update yet, or a privacy budget keeps the time at the participants.",
        ),
        of_each(
            "Failed attempts",
            "Failed attempts that spec.retries limits.",
            "participant_attempt_failures",
        ),
        Panel(
            "Privacy budget",
            "Epsilon that each person of a participant has spent in this training.",
            {
                best("training_epsilon", EACH): "{{participant}}",
                best("training_epsilon_budget"): "budget",
                best("training_epsilon_bound"): "the budget does not hold; bound",
            },
            width=24,
            height=6,
            empty="This training has no privacy budget.",
        ),
    ),
    "Updates": (
        of_each(
            "Norm",
            "Norm of each participant's last accepted update.",
            "participant_update_norm",
            empty=NO_UPDATES,
        ),
        Panel(
            "Cosine",
            "Cosine between each participant's last accepted update and the combined update. An"
            " update far below the others has another direction.",
            {best("participant_update_cosine", EACH): "{{participant}}"},
            width=6,
            below=True,
            empty=NO_UPDATES,
        ),
        Panel(
            "Norms and cosines",
            "Minimum, median and maximum over all updates; cosines on the right axis.",
            {
                best("aggregation_update_norm", "of"): "norm, {{of}}",
                best("aggregation_update_cosine", "of"): "cosine, {{of}}",
            },
            width=6,
            below=True,
            right=("cosine, least", "cosine, median", "cosine, most"),
            empty=NO_UPDATES,
        ),
        Panel(
            "Accepted and rejected",
            "Accepted and rejected updates of the last aggregation.",
            {best("aggregation_updates", "verdict"): "{{verdict}}"},
            width=6,
            stacked=True,
        ),
    ),
    "GPUs and pods": (
        of_gpus(
            "GPU utilization",
            "Share of the time in which a kernel ran.",
            "DCGM_FI_DEV_GPU_UTIL",
            "percent",
        ),
        of_gpus("GPU memory in use", "Memory in use on each GPU.", "DCGM_FI_DEV_FB_USED", "mbytes"),
        of_pods(
            "CPU",
            "Cores that each pod uses.",
            "rate(container_cpu_usage_seconds_total{}[$__rate_interval])",
            "short",
        ),
        of_pods(
            "Pod memory",
            "Working set of each pod, which counts towards its limit.",
            "container_memory_working_set_bytes{}",
            "bytes",
        ),
    ),
    "Time and resources": (
        Panel(
            "Phases of the last round",
            "Time that the last round spent in each phase. Evaluating overlaps the next round.",
            {
                best("round_duration_seconds", "phase"): "{{phase}}",
                best("round_overhead_seconds"): "not training",
            },
            "s",
        ),
        Panel(
            "GPU-seconds",
            "GPU-seconds of the last round: held by pods, and used by training.",
            {or_none(best("round_accelerator_seconds", "use"), "use"): "{{use}}"},
            "s",
        ),
        Panel(
            "Exchange",
            "Free space on the volume after the last aggregation.",
            {best("exchange_free_bytes"): "free", best("exchange_size_bytes"): "size"},
            "bytes",
        ),
        Panel(
            "Aggregation's time and memory",
            "Duration and peak memory of the last aggregation.",
            {
                best("aggregation_seconds"): "seconds",
                best("aggregation_peak_memory_bytes"): "peak memory, bytes",
            },
            right=("peak memory, bytes",),
        ),
        Panel(
            "Bytes read",
            "Bytes that the last aggregation read: all updates, and the average of one.",
            {best("aggregation_bytes"): "all", best("aggregation_update_bytes"): "each"},
            "bytes",
        ),
        Panel(
            "Aggregation's speed",
            "Bytes of updates, divided by the time from the start to the published model.",
            {f"{best('aggregation_bytes')} / {best('aggregation_seconds')}": "speed"},
            "Bps",
        ),
    ),
}
