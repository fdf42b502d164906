"""One attempt's result or failure, and its retry.

- `result_parsing`: checks what a pod reports, which may be malformed or false.
- `retry`: decides whether a task that crashed or was evicted runs again, and after what back-off.
- `last_failure`: records why the previous attempt failed.
- `failed_nodes`: remembers where attempts failed, so that later ones prefer other nodes.
- `old_image`: recognizes a failure of an image that is too old for a setting.
- `size_limit`: truncates results, so that a round fits into etcd.
"""
