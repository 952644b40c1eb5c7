package queues

import (
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// nats-server does not say which jobs above a queue's oldest unfinished one are done, or which of them a worker has. So every node
// remembers what the workers report. It may forget or miss a report: a job then merely stays in its room for longer.

const (
	// maxRanges limits each set of finished jobs, and maxAttempts the unfinished jobs of a queue.
	maxRanges   = 1 << 17
	maxAttempts = 20_000
	// maxUnknownQueues limits the queues of a room about which there are only reports. A writer can report on any name.
	maxUnknownQueues = 64
	// settleTime applies to a job whose end no worker has reported. It is how long the queue must have been past that
	// job before the job counts as finished. A corrupt replica may have skipped the job, and the store check needs time
	// to find that.
	settleTime = 10 * time.Minute
)

// topicsSinceKey is the consumer metadata key that records the room's last sequence number at the time when the queue's
// topics were changed. The queue may have passed earlier jobs of the new topics without taking them.
const topicsSinceKey = "unibus.topics_since"

// attempt is the last report on an unfinished job.
type attempt struct {
	at           time.Time
	isHandedBack bool
	delay        time.Duration // until its retry
}

// queueProgress is what a node knows about the jobs of one queue.
type queueProgress struct {
	created   time.Time // of the consumer; zero until it is observed
	touchedAt time.Time

	// A worker chooses the sequence number in its report, so a job is only claimed at first. It becomes finished if the
	// queue has delivered it. Otherwise a writer could have future jobs removed, even after losing the room.
	claimed, finished seqSet
	attempts          map[uint64]attempt

	lastFinishedThrough uint64 // the result of finishedThrough at the last observation

	certainlyFinishedThrough uint64 // no job up to this one is unfinished or lacks its dead letter
	candidateThrough         uint64 // becomes the value of settled after settleTime
	candidateSince           time.Time
}

// progress has the queueProgress of all queues. It is safe for concurrent use.
type progress struct {
	mu     sync.Mutex
	queues map[queueID]*queueProgress
}

// entryFor returns the entry of a queue, and adds it if it is new. The caller must hold mu.
func (p *progress) entryFor(id queueID) *queueProgress {
	if p.queues == nil {
		p.queues = map[queueID]*queueProgress{}
	}
	if p.queues[id] == nil {
		p.queues[id] = &queueProgress{attempts: map[uint64]attempt{}}
	}
	return p.queues[id]
}

// hasSpaceFor reports whether a queue has an entry, or may get one from a worker's report. Entries for queues that
// haven't been seen on the server are limited per room. The caller must hold mu.
func (p *progress) hasSpaceFor(id queueID) bool {
	if p.queues[id] != nil {
		return true
	}

	unknown := 0
	for other, q := range p.queues {
		if other.room == id.room && q.created.IsZero() {
			unknown++
		}
	}
	return unknown < maxUnknownQueues
}

// apply records workers' reports about a queue's jobs. It drops them if the room has too many unknown queues.
func (p *progress) apply(id queueID, reports []jobReport, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.hasSpaceFor(id) {
		return
	}

	q := p.entryFor(id)
	q.touchedAt = now
	for _, r := range reports {
		q.apply(r, now)
	}
}

// apply records one report from a worker. Finished or purged jobs are added to q.claimed, where they wait until observe
// has confirmed that the queue delivered them. Any other report becomes the job's latest attempt.
func (q *queueProgress) apply(r jobReport, now time.Time) {
	_, isKnown := q.attempts[r.Seq]
	switch {
	case r.Kind == reportPurged: // a purge covers every job up to r.Seq
		q.claimed.add(1, r.Seq)
		maps.DeleteFunc(q.attempts, func(seq uint64, _ attempt) bool { return seq <= r.Seq })
	case r.Kind == reportFinished:
		q.claimed.add(r.Seq, r.lastSeq())
		q.claimed = q.claimed.newest(maxRanges)
		for i := range r.More + 1 { // More counts the finished jobs that follow r.Seq
			delete(q.attempts, r.Seq+i)
		}
	case q.isFinished(r.Seq): // ignore a late report about a finished job
	case isKnown, len(q.attempts) < maxAttempts: // track only a limited number of jobs
		q.attempts[r.Seq] = attempt{at: now, isHandedBack: r.Kind == reportHandedBack, delay: r.Delay}
	}
}

func (q *queueProgress) isFinished(seq uint64) bool { return q.claimed.has(seq) || q.finished.has(seq) }

// claims returns the jobs that are reported as finished so far. Call claims before fetching ConsumerInfo, and pass both to observe.
func (p *progress) claims(id queueID) seqSet {
	p.mu.Lock()
	defer p.mu.Unlock()
	if q := p.queues[id]; q != nil {
		return slices.Clone(q.claimed)
	}
	return nil
}

// updateFromInfo updates our record of which of a queue's jobs are finished, from its current consumer info.
//
// Workers report the jobs that they finish, but could name any sequence number. So a report first waits in q.claimed.
// reported holds those that were waiting before info was fetched. They move to q.finished if the queue has really
// delivered them, and are dropped otherwise.
func (p *progress) updateFromInfo(id queueID, reported seqSet, info *jetstream.ConsumerInfo, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	q := p.entryFor(id)
	if q.isSameQueue(info) {
		q.claimed = q.claimed.without(reported)
		q.finished = q.finished.union(reported.within(1, info.Delivered.Stream))
	} else { // the queue was recreated, so start afresh
		*q = queueProgress{attempts: map[uint64]attempt{}}
	}
	q.created = info.Created
	q.touchedAt = now
	// q.attempts has the workers' last report on each unfinished job. Forget the jobs that the server shows as over
	// both now and at the previous call. A job that has ended only just now may have been removed by retention, and the
	// count of lost jobs still needs its entry.
	maps.DeleteFunc(q.attempts, func(seq uint64, _ attempt) bool { return seq <= min(q.lastFinishedThrough, finishedThrough(info)) })
	q.lastFinishedThrough = finishedThrough(info)

	q.settle(info, now)

	// Save memory. Old jobs count as finished without a report, so they needn't be listed. Of the rest, keep only the
	// newest ranges.
	q.finished = q.finished.without(q.finishedWithoutReport(info)).newest(maxRanges)
}

// isSameQueue reports whether q describes the same queue as info, and not an earlier queue with the same name.
func (q *queueProgress) isSameQueue(info *jetstream.ConsumerInfo) bool {
	return q.created.IsZero() || q.created.Equal(info.Created)
}

// settle advances q.certainlyFinishedThrough, up to which all jobs count as finished even if we missed a worker's
// report.
//
// The server's own position, q.lastFinishedThrough, can't be trusted for that. It also passes jobs that ran out of
// delivery attempts and still need their dead letter. The server counts those as redelivered, so its position is right
// if that count is 0. But a new leader briefly reports 0 in any case. So a position first becomes a candidate, and is
// accepted only when the count is 0 again, at least settleTime later.
func (q *queueProgress) settle(info *jetstream.ConsumerInfo, now time.Time) {
	q.certainlyFinishedThrough = min(q.certainlyFinishedThrough, q.lastFinishedThrough) // the queue may have been rewound
	q.candidateThrough = min(q.candidateThrough, q.lastFinishedThrough)

	if info.NumRedelivered == 0 && now.Sub(q.candidateSince) >= settleTime {
		q.certainlyFinishedThrough = max(q.certainlyFinishedThrough, q.candidateThrough) // accept the previous candidate
		q.candidateThrough = q.lastFinishedThrough
		q.candidateSince = now
	}
}

// finishedWithoutReport returns the jobs that count as finished even without a worker's report: those that are settled or
// before the consumer's start. It excludes jobs from before the queue's topics last changed, which the queue may never
// have received.
func (q *queueProgress) finishedWithoutReport(info *jetstream.ConsumerInfo) seqSet {
	topicsSince, _ := strconv.ParseUint(info.Config.Metadata[topicsSinceKey], 10, 63) // absent if they have never changed
	return rangeOf(topicsSince+1, max(q.certainlyFinishedThrough, subtract(info.Config.OptStartSeq, 1)))
}

// withProgress calls read, with p.mu held, on what workers have reported about a queue's jobs. info is the queue's
// current consumer info. read gets an empty entry if nothing is known, or if the entry is for an earlier queue with the
// same name.
func (p *progress) withProgress(id queueID, info *jetstream.ConsumerInfo, read func(*queueProgress)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.queues[id]
	if q == nil || !q.isSameQueue(info) {
		q = new(queueProgress)
	}
	read(q)
}

// isReportedFinished reports whether a job is done or has got its dead letter, as far as this node has heard.
func (p *progress) isReportedFinished(id queueID, info *jetstream.ConsumerInfo, seq uint64) (isFinished bool) {
	p.withProgress(id, info, func(q *queueProgress) { isFinished = q.isFinished(seq) })
	return isFinished
}

// finishedJobs returns the jobs that a queue has certainly finished. The set may also include messages
// that are not jobs of this queue.
func (p *progress) finishedJobs(id queueID, info *jetstream.ConsumerInfo) (jobs seqSet) {
	p.withProgress(id, info, func(q *queueProgress) { jobs = q.finished.union(q.finishedWithoutReport(info)) })
	return jobs
}

func (p *progress) attemptsOf(id queueID, info *jetstream.ConsumerInfo) (attempts map[uint64]attempt) {
	p.withProgress(id, info, func(q *queueProgress) { attempts = maps.Clone(q.attempts) })
	return attempts
}

// forgetUntracked drops the entries of queues that aren't in tracked, once there has been enough time to discover them.
func (p *progress) forgetUntracked(tracked map[queueID]*queue, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.queues, func(id queueID, q *queueProgress) bool {
		return tracked[id] == nil && now.Sub(q.touchedAt) > 2*discoveryInterval
	})
}
