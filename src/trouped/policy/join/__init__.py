"""The decisions behind `--manage-members`: how a process without data becomes a member.

A process that starts with an empty data directory is a *joiner* (joiner.py). It repeatedly sends a
request to every member that it knows of, and each answers with a report (protocol.py). The reports
lead to one of two outcomes. Only reports from the joiner's own cluster count (recognition.py).

**The joiner founds a cluster**, if all other initial members confirm that they have no data either.

**The joiner joins a running cluster**, in up to three membership changes (steps.py):

1. The leader removes the joiner's *predecessor*, the member that has the joiner's name.
2. The leader adds the joiner as a learner. The joiner then starts its actors and catches up.
3. The learner proposes its own promotion, unless it is a read replica.

A joiner picks a random member ID and does not store it before step 2 has been applied. No ID is
therefore ever used with two different disks, which is what Raft's safety depends on. The same rule
makes every step resumable: after a crash, the next process picks another ID, and whatever the
previous process had added is a predecessor like any other.

A member that starts with --force-new-cluster asks its peers in the same way, to learn whether the
quorum is really lost (survey.py).

This package has no clock, randomness or I/O. Real members and the simulation both run it.
"""
