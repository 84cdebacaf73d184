"""The simulation finds each bug of mutants.py, and for the right reason."""

import re
from inspect import getmembers, isfunction

import pytest

from tests.sim import mutants
from tests.sim.runs import Run, Runner

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
SEEDS_MAX = 100
FINDINGS = {
    "commit_without_quorum": ("elections", "committed|stale read|before a majority"),
    "votes_before_fsync": ("elections", "a vote before its sync"),
    "acknowledgements_before_fsync": ("elections", "an acknowledgement before its sync"),
    "reads_before_the_first_commit": ("elections", "stale read index"),
    "old_terms_are_committed": ("elections", "of an earlier term by itself"),
    "votes_twice": ("elections", r"a second vote|vote \w+ in term \d+ became"),
    "hard_state_is_lost": ("elections", "forgotten its vote"),
    "applied_before_durable": ("elections", "applied before its sync"),
    "results_name_the_member": ("elections", "results differ"),
    "reads_without_a_round": ("deposed-leader", "stale read index"),
    "requests_vouch_for_everybody": ("deposed-leader", "stale read index"),
    "a_selected_follower_counts_as_confirming": ("deposed-leader", "stale read index"),
    "reads_omit_early_commits": ("early-commits", "stale read index"),
    "early_commits_before_the_sync": ("early-commits", "before a majority has synced"),
    "heartbeats_carry_the_early_index": ("learner-first", "before a majority has synced"),
    "the_archiver_ignores_early_commits": ("stop-behind-a-follower", "a silent stop"),
    "early_commits_ignore_laggards": ("catch-up-without-a-spare", "serves no read"),
    "windows_are_never_tried": ("longer-route", "until the transfer ends"),
    "placement_judges_reports": ("thin-leader", "behind thin links stays"),
    "laggards_succeed_a_leader": ("stop-beside-a-laggard", "the current follower leads"),
    "only_leaders_have_a_lag": ("lost-quorum", "the lag hides"),
    "leaving_members_may_lead": ("stall-during-removal", "it was leaving"),
    "revocations_do_not_wait": ("follower-ahead", "renews a revoked lease"),
    "backups_do_not_catch_up": ("follower-ahead", "future revision"),
    "no_log_matching": ("stale-tail", "do not match|two entries"),
    "commits_beyond_the_match": ("stale-tail", "two entries"),
    "empty_appends_are_never_acknowledged": ("lost-acknowledgements", "until a leader applies"),
    "copies_are_not_looked_up": ("echoes", "applied twice"),
    "only_retries_are_looked_up": ("echoes", "applied twice"),
    "closed_sessions_are_served": ("echoes", "applied twice"),
    "changes_of_members_are_not_looked_up": ("echoes", "meant for other members"),
    "read_ids_begin_anew": ("echoes", "read IDs do not ascend"),
    "snapshots_recorded_without_sync": ("catch-up", "an acknowledgement before its sync"),
    "reads_of_the_only_voter_beside_learners": ("learner-ahead", r"\d follows \d"),
    "replicas_read_without_an_index": ("general", r"\d follows \d"),
    "reads_are_not_as_new_as_their_index": ("sole-voter-and-replica", "a read is stale"),
    "late_renewals_are_held": ("fleet", "expired although it was renewed in time"),
    "holds_trust_a_lagging_database": ("fleet", "expired although it was renewed in time"),
    "holds_trust_an_earlier_grant": ("fleet", "expired although it was renewed in time"),
    "stalled_leaders_stay": ("leader-stalls", "until a leader applies"),
    "slow_followers_are_impatient": ("slow-disks", "slow members"),
    "joiners_keep_the_old_id": ("joins", "forgotten"),
    "live_members_are_replaced": ("joins", "replaces a member that it hears"),
    "a_majority_founds_a_cluster": ("lost-majority", "forgotten|without a quorum"),
    "the_token_is_ignored": ("wrong-addresses", "another cluster"),
    "every_start_forces_a_new_cluster": ("forced-recovery", "removes a member that has data"),
    "a_forgotten_flag_counts_as_new": ("forced-recovery", "removes a member that has data"),
    "origins_are_ignored": ("strangers", "another history"),
    "origins_have_no_random_part": ("strangers", "another history"),
    "states_are_not_compared": ("wrong-data", "wrong reads go on"),
    "unconfirmed_data_is_archived": ("wrong-backup", "the backup catches up"),
    "replaced_databases_are_deleted": ("wrong-snapshot", "deleted its right copy"),
    "alarms_outlast_disputes": ("dispute", "the alarms end"),
    "doubted_leaders_send_snapshots": ("stalemate", "a snapshot of contested data"),
    "entries_wait_for_a_checkpoint": ("flood-without-progress", "bytes of entries,"),
    "leaders_append_without_room": ("flood-without-progress", "bytes of entries,"),
    "replay_loads_every_entry": ("flood-without-progress", "bytes of entries at its start"),
    "proposals_wait_without_a_bound": ("flood-without-progress", "bytes of waiting proposals"),
    "edges_count_only_messages": ("flood-without-progress", "unread bytes of one edge"),
    "evicted_entries_stay_indexed": ("flood-without-progress", "bytes of the index"),
    "requests_are_admitted_without_a_bound": ("flood-of-reads", "bytes of charges"),
    "complete_requests_are_free": ("flood-of-reads", "bytes of queued requests"),
    "saved_timers_outlast_the_load": ("lessor-restart", "bytes of timers while it loads"),
}
"""The scenario that finds each mutant, and a pattern for what it reports."""


@pytest.fixture(scope="module")
def runner():
    with Runner() as running:
        yield running


def test_every_mutant_is_listed():
    functions = getmembers(mutants, isfunction)
    names = {name for name, one in functions if one.__module__ == mutants.__name__}

    assert {name for name in names if not name.startswith("_")} == {*FINDINGS, "plant"}


@pytest.mark.parametrize("mutant", FINDINGS)
def test_a_planted_bug_is_found(runner, mutant):
    scenario, finding = FINDINGS[mutant]
    reports = (runner.run(Run(scenario, seed, mutant)) for seed in range(SEEDS_MAX))

    assert any(re.search(finding, report.error) for report in reports)
