"""Blind trials: random faults, clients that measure the harm, and a score for `doctor`.

Nothing here knows the health model's rules or thresholds.

A seed picks a member and a fault: a system call of one process that is delayed or fails, a link
with loss, latency, a low rate or flapping, or a limit on CPU, memory, descriptors or file size.
Independent clients time puts, gets, watch events and new connections at each member.

A fault is *harmful* if a request fails, or ten in a row take ten times as long as before. `doctor`
must then have a new warning within 15 s. Its first finding is scored then and again 4 s later. It
must name the right member in 90 % of the harmful trials, and may blame a resource or actor that the
fault did not touch in 5 %. "The cause is unknown" is not wrong, and either end of a single bad link
is right. After the fault, every member must serve again and have every acknowledged put.

A run resumes from build/blind. `--replay` judges the figures saved there with the current model.
"""
