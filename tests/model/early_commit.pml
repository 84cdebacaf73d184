/* Raft with three voters and early commits (raft/early_commit.py), for the model checker Spin.
 *
 * The model asserts that an applied entry is never replaced, and that a read index covers every
 * entry that any node had applied when the read began. A read also waits for at most WINDOW entries
 * to reach the follower that has confirmed it. The model has no clock.
 *
 * Abstractions:
 * - An entry is its term, and a log is a number with three bits per entry.
 * - The network remembers what each term's leader has sent, and may deliver any part of it at any
 *   time, with the highest commit index. That includes loss, delay, duplication and reordering.
 * - An election is one step, and so is an acknowledgement with the commit that follows. A slow one
 *   is the same as a leader that is idle afterwards.
 * - The membership is fixed, and there are no snapshots. The simulation has both.
 *
 * TERMS and ENTRIES bound the search. Each BUG_ macro removes one rule.
 */

#define PREFIX(entries, count) ((entries) & ((1 << 3 * (count)) - 1))
#define TERM_AT(entries, index) ((((entries) << 3) >> 3 * (index)) & 7)
#define LENGTH(entries) (((entries) > 0) + ((entries) > 7) + ((entries) > 63) + ((entries) > 511))
#define RECENCY(entries) (8 * TERM_AT(entries, LENGTH(entries)) + LENGTH(entries))
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define MIN(a, b) ((a) < (b) -> (a) : (b))

typedef Node {
    byte term, synced_term;
    short log, synced_log;
    byte commit;
    bool leads;
    byte early  /* on a leader: the early index */
};
typedef Sent { byte leader; short log; byte commit };

Node node[3];
Sent sent[TERMS + 1];  /* by term */
byte newest_term;
short applied;         /* the longest log that any node has applied, and so shown to clients */

#define me node[id]
#define IS_SYNCED(n) (node[n].term == node[n].synced_term && node[n].log == node[n].synced_log)
#define HAS_COMMITTED_IN_TERM (TERM_AT(me.log, me.commit) == me.term)

#ifdef BUG_READ_OMITS_EARLY_COMMITS
#define READ_INDEX me.commit
#else
#define READ_INDEX MAX(me.commit, me.early)
#endif

#ifdef BUG_COMMIT_BEFORE_SYNC
#define EARLY_LIMIT LENGTH(me.log)
#else
#define EARLY_LIMIT LENGTH(me.synced_log)
#endif

#ifdef BUG_EARLIER_TERMS_COMMIT_EARLY
#define MAY_COMMIT_EARLY true
#else
#define MAY_COMMIT_EARLY HAS_COMMITTED_IN_TERM
#endif

#ifndef WINDOW
#define WINDOW ENTRIES
#endif
#define IS_NEAR(n, index) ((index) <= WINDOW || \
    PREFIX(node[n].synced_log, (index) - WINDOW) == PREFIX(me.log, (index) - WINDOW))

#ifdef BUG_ONE_FOLLOWER_SUFFICES
#define FOLLOWERS_KEEP_UP(index) (IS_NEAR(left, index) || IS_NEAR(right, index))
#else
#define FOLLOWERS_KEEP_UP(index) (IS_NEAR(left, index) && IS_NEAR(right, index))
#endif

inline follow(n, new_term) {
    node[n].term = new_term;
    node[n].leads = false;
    node[n].early = 0
}

/* The entry is sent before it is synced. */
inline append() {
    me.log = me.log | me.term << 3 * LENGTH(me.log);
    sent[me.term].log = me.log
}

/* Votes count only after a sync. */
#define CAN_WIN(voter) (newest_term < TERMS && IS_SYNCED(id) && IS_SYNCED(voter) && \
    RECENCY(me.log) >= RECENCY(node[voter].log))

inline win(voter) {
    newest_term++;
    follow(voter, newest_term);
    follow(id, newest_term);
    node[voter].synced_term = newest_term;
    me.synced_term = newest_term;
    me.leads = true;
    sent[me.term].leader = id;
    sent[me.term].log = me.log;
    sent[me.term].commit = me.commit;
    assert(PREFIX(me.log, LENGTH(applied)) == applied)
}

/* Standard Raft: a follower cannot tell an early commit index from any other. */
inline receive(t, count) {
    follow(id, t);
    if
    :: PREFIX(me.log, count) != PREFIX(sent[t].log, count) ->
        assert(PREFIX(me.log, me.commit) == PREFIX(sent[t].log, me.commit));
        me.log = PREFIX(sent[t].log, count)
    :: else
    fi;
    me.commit = MAX(me.commit, MIN(sent[t].commit, count))
}

/* A node applies the entries that are committed and synced, even while later ones are not. */
#define CAN_APPLY(count) \
    (count <= me.commit && PREFIX(me.log, count) == PREFIX(me.synced_log, count))

#define CAN_COMMIT_WITH(n) (me.leads && IS_SYNCED(id) && LENGTH(node[n].synced_log) > me.commit && \
    node[n].synced_term == me.term && \
    TERM_AT(node[n].synced_log, LENGTH(node[n].synced_log)) == me.term)

inline commit_with(n) {
    me.commit = LENGTH(node[n].synced_log);
    sent[me.term].commit = MAX(sent[me.term].commit, me.commit);
    me.early = (me.early > me.commit -> me.early : 0)
}

active [3] proctype member() {
    byte id = _pid, left = (_pid + 1) % 3, right = (_pid + 2) % 3;
    byte t, count;
end:
    do
    /* The nodes are alike, so one way to win the first term stands for all. */
    :: d_step { CAN_WIN(left) && (newest_term > 0 || id == 0) -> win(left) }
    :: d_step { CAN_WIN(right) && newest_term > 0 -> win(right) }

    :: d_step { me.leads && LENGTH(me.log) < ENTRIES -> append() }

    :: d_step { !IS_SYNCED(id) -> me.synced_term = me.term; me.synced_log = me.log }

    /* A power loss. The commit index need not survive it. */
    :: d_step { follow(id, me.synced_term); me.log = me.synced_log; me.commit = 0 }

    :: atomic { MAX(1, me.term + me.leads) <= newest_term ->
        t = MAX(1, me.term + me.leads);
        do :: t < newest_term -> t++ :: break od;
        do :: count < LENGTH(sent[t].log) -> count++ :: break od;
        d_step {
            if :: sent[t].leader != id -> receive(t, count) :: else fi;
            t = 0; count = 0
        }
    }

    /* The ordinary commit. */
    :: d_step { CAN_COMMIT_WITH(left) -> commit_with(left) }
    :: d_step { CAN_COMMIT_WITH(right) -> commit_with(right) }

    /* The early commit. It may stop before any entry. */
    :: d_step { me.leads && MAY_COMMIT_EARLY && MAX(me.commit, me.early) < EARLY_LIMIT &&
                FOLLOWERS_KEEP_UP(MAX(me.commit, me.early) + 1) ->
        me.early = MAX(me.commit, me.early) + 1;
        sent[me.term].commit = me.early }

    :: d_step { CAN_APPLY(LENGTH(applied) + 1) ->
        assert(PREFIX(me.log, LENGTH(applied)) == applied);
        applied = PREFIX(me.log, LENGTH(applied) + 1) }

    :: d_step { CAN_APPLY(me.commit) && me.commit <= LENGTH(applied) ->
        assert(PREFIX(me.log, me.commit) == PREFIX(applied, me.commit)) }

    /* A read. Within a term the read index only grows, so the worst case is a read that begins
     * just as the leader takes the index. A follower can still confirm it unless that follower
     * has durably left the term. */
    :: d_step { me.leads && HAS_COMMITTED_IN_TERM &&
                MIN(node[left].synced_term, node[right].synced_term) <= me.term ->
        assert(READ_INDEX >= LENGTH(applied)) }

    /* The other follower may be down. The nodes are alike, so `left` stands for either. */
    :: d_step { me.leads && me.early > me.commit && node[left].synced_term <= me.term ->
        assert(IS_NEAR(left, me.early)) }
    od
}
