package lease

import (
	"context"
	"errors"
	"fmt"
	mrand "math/rand/v2"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

const (
	minReloadBackoff = 200 * time.Millisecond
	// maxReloadBackoff is the longest pause before a View reloads the stream after a failure. Without a pause many Views could
	// keep an overloaded cluster overloaded. Detecting the failure, pausing and reloading together still take less than one
	// lease.
	maxReloadBackoff = 2 * time.Second
	// urgentRequestTimeout is the request timeout while a lease is running out. A request sent during a leader election is never
	// answered, and an election may take 9 s of the lease's 10 s, so no time is left for a longer wait.
	urgentRequestTimeout = 700 * time.Millisecond
	// feedStallTimeout is how long the View's consumer may take to deliver a barrier record that JetStream has stored. After
	// that the consumer is considered stalled. For leases under 4 s, half the lease is used instead.
	feedStallTimeout = 2 * time.Second
	// remoteFeedStallTimeout replaces feedStallTimeout if the View's consumer is on another node and has long been idle. That
	// node has probably died, and the leader election has used up most of the lease.
	remoteFeedStallTimeout = 400 * time.Millisecond
)

// Run keeps the View up to date and renews its lease until ctx is done. It then releases the lease and returns. It never
// returns earlier.
func (v *View) Run(ctx context.Context) {
	var done sync.WaitGroup
	done.Go(func() { v.followStream(ctx) })
	done.Go(func() { v.keepLease(ctx) })
	done.Wait()
}

// followStream keeps the View, an in-memory copy of the access records, up to date until ctx is canceled. Each
// iteration runs one feed: a consumer that loads the whole users stream from one replica, and then follows it. When the
// feed fails, followStream pauses and starts another, possibly on another replica.
func (v *View) followStream(ctx context.Context) {
	backoff := minReloadBackoff
	var lastWorkedAt time.Time // when the last working feed stopped
	var picker replicaPicker   // remembers which replicas have failed, and chooses the next

	// Close any consumer that was opened for a next feed that never starts.
	defer func() {
		if r := picker.takeLocalReader(); r != nil {
			r.Close()
		}
	}()

	growingTimeout := urgentRequestTimeout
	for ctx.Err() == nil {
		// Choose the request timeout. Just after a working feed has stopped, the lease is still valid but running out.
		// That is urgent, so keep the timeout short, to leave time for retries. Otherwise, as at startup, double it
		// with each attempt.
		isUrgent := v.cfg.Now().Sub(lastWorkedAt) < v.cfg.Lease
		reqTimeout := urgentRequestTimeout
		if !isUrgent {
			reqTimeout = growingTimeout
			growingTimeout = min(2*growingTimeout, stream.APITimeout)
		}
		if !isUrgent && v.cfg.Lease != 0 { // a service has nothing else to do, but a command must report the outage
			stream.AwaitElections(ctx, v.js, usersStream)
		}

		node, err := v.runFeed(ctx, reqTimeout, isUrgent, &picker) // blocks until the feed fails; node is "" if it got no consumer
		if ctx.Err() != nil {
			return
		}

		incompleteBefore := len(picker.incompleteNodes)
		hadLoaded, wasRemote := v.endFeed(node, err, &picker)
		if hadLoaded { // the feed worked until now, so reset the backoff and the timeout
			backoff = minReloadBackoff
			lastWorkedAt = v.cfg.Now()
			growingTimeout = urgentRequestTimeout
		}

		if errors.Is(err, errRemoteConsumer) {
			v.log.Info("feed moves to the own node", "stream", usersStream, "from", node)
		} else {
			v.log.Warn("feed lost; reloading", "stream", usersStream, "err", err)
		}

		// No pause is needed if the feed had been working on another node, and either stalled or was stopped in favor
		// of the local replica.
		if hadLoaded && wasRemote && (errors.Is(err, errRemoteConsumer) || errors.Is(err, errFeedStalled)) {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(backoff/2 + mrand.N(backoff)): // a random pause, so that not all Views reload at once
		}

		beganLoad := node != ""                                         // which is costly for the cluster
		madeProgress := len(picker.incompleteNodes) != incompleteBefore // by ruling out a replica
		if (beganLoad || !isUrgent) && !madeProgress {
			backoff = min(2*backoff, maxReloadBackoff)
		}
	}
}

// endFeed marks the View as having no feed, after the feed from node's replica has stopped with err, and tells picker
// how that replica did. node is "" if the feed got no consumer. It reports whether the feed had finished loading, and
// whether node isn't the one to which this process was connected.
func (v *View) endFeed(node string, err error, picker *replicaPicker) (hadLoaded, wasRemote bool) {
	v.mu.Lock()
	defer v.mu.Unlock()

	hadLoaded = v.isFeedLive
	if node != "" {
		hadRenewedLease := hadLoaded && v.feed.deliveredBarrier
		picker.recordFeedEnd(node, v.feed.localNode, hadLoaded, hadRenewedLease, err)
	}

	v.isFeedLive = false
	v.progress.loaded = 0
	v.progress.total = 0

	if errors.Is(err, errUntrusted) { // the records already read may be wrong too
		v.dropLease(err.Error())
		v.progress.gaveUp = true
		v.progress.deadline = time.Time{}
	}
	if errors.Is(err, errRecordsLost) {
		v.fault = err.Error()
	}
	v.wake()
	return hadLoaded, node != v.feed.localNode
}

// errUntrusted marks a consumer failure after which the records already read may be wrong too, so the lease is dropped
// immediately. A lost message is not such a failure. The records before it arrived without a gap, so their barriers
// remain valid, and the View applies no record after the gap.
var errUntrusted = errors.New("untrusted")

// activeFeed is the state of the consumer that currently feeds the View. View.mu guards it.
type activeFeed struct {
	reader              *stream.Reader
	stop                context.CancelCauseFunc
	localNode           string    // the node to which this process was connected when the feed began
	lastRecordAt        time.Time // time of the last record
	incompleteReplicas  int       // see replicaPicker.countIncomplete
	isLossOnlySuspected bool      // the incomplete replicas are only suspected, not confirmed
	deliveredBarrier    bool      // the feed has delivered one of this View's barriers
}

// feedHeartbeat is the heartbeat interval of the View's consumer. It is long because the barrier records that arrive each
// second already show that the consumer works.
const feedHeartbeat = 20 * time.Second

// loadIdleTimeout is how long a View waits for the next message while it loads the stream.
const loadIdleTimeout = 1500 * time.Millisecond

var (
	errFeedStalled   = errors.New("the consumer does not deliver a stored barrier")
	errReplicaBehind = errors.New("the replica is older than the data of this process")
	errServerChanged = errors.New("this process has connected to another node")
	errRecordsLost   = errors.New("the replica has lost records: unibusctl cluster check --deep")
	// errConfirmedLoss wraps errRecordsLost for a loss that is certain and not only suspected. Without a stream leader, a
	// replica that merely lags also appears to have lost records.
	errConfirmedLoss    = fmt.Errorf("%w", errRecordsLost)
	errUnreadableRecord = errors.New("no node can read the record")
	errRemoteConsumer   = errors.New("the consumer is not on the node that this process is connected to")
	errLossAccepted     = errors.New("an operator has accepted a loss, so only what the servers have counts")
)

// runFeed runs one feed for the View, an in-memory copy of the access records. It checks the users stream, opens a
// consumer on the replica that picker chooses, and then loads and follows the stream until an error occurs. It returns
// that error and the replica's node, or "" if it got no consumer.
//
// reqTimeout applies to each request. isUrgent is true while the View's lease is running out.
func (v *View) runFeed(ctx context.Context, reqTimeout time.Duration, isUrgent bool, picker *replicaPicker) (node string, err error) {
	reader := picker.takeLocalReader() // a consumer that the previous feed has opened for this one, or nil
	defer func() {
		if reader != nil {
			reader.Close()
		}
	}()

	usersHandle, info, err := v.lookUpStream(ctx, reqTimeout)
	if err != nil {
		return "", fmt.Errorf("stream %s: %w", usersStream, err)
	}
	if err := v.checkStreamConfig(info.Config); err != nil {
		return "", fmt.Errorf("%w: %w", errUntrusted, err)
	}
	if err := v.checkIdentity(info.Created); err != nil {
		return "", err
	}

	// Choose a replica and open a consumer on it, unless there already is one.
	localNode := v.cfg.Conn.ConnectedServerName()
	preferredNode := picker.chooseNode(info.Cluster, localNode, v.cfg.Brief) // Brief marks a short-lived process
	incompleteReplicas := picker.countIncomplete(info.Cluster)               // the number of replicas already found to lack records
	if reader == nil {
		// Opening takes longer the more keys there are. Without a hurry, allow extra time to reach the preferred node.
		openTimeout := reqTimeout + time.Duration(info.State.NumSubjects)*openTimePerKey
		if !isUrgent && preferredNode != "" {
			openTimeout += stream.APITimeout
		}

		// The stream has answered, so give the load as a whole a deadline: the extra time allowed above, plus one API
		// timeout. Do so only once. A leader without a quorum answers too, and would otherwise prolong the deadline
		// forever.
		v.mu.Lock()
		if v.progress.deadline.IsZero() {
			v.progress.extend(openTimeout - reqTimeout + stream.APITimeout)
		}
		v.mu.Unlock()

		openCtx, cancel := context.WithTimeout(ctx, openTimeout)
		defer cancel()
		reader, err = stream.Open(openCtx, v.cfg.Conn, usersStream, preferredNode, feedConsumer())
		if err != nil {
			return "", fmt.Errorf("stream %s: %w", usersStream, err)
		}
	}

	// A service with a lease prefers its local replica. If the consumer is on another node, try to open a local one in
	// the background. On success, stop this feed, and leave the local consumer in picker for the next.
	var localOpener sync.WaitGroup
	defer localOpener.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if v.cfg.Lease != 0 && reader.Node != localNode && hasReplica(info.Cluster, localNode) {
		switchDelay := picker.localSwitchDelay(preferredNode, localNode)
		localOpener.Go(func() {
			picker.localReader = v.openLocal(ctx, localNode, switchDelay)
			if picker.localReader != nil {
				stop(errRemoteConsumer)
			}
		})
	}

	return reader.Node, v.consume(ctx, &feedLoad{
		view: v,
		feed: activeFeed{
			reader: reader, stop: stop, localNode: localNode, incompleteReplicas: incompleteReplicas,
			isLossOnlySuspected: !picker.hasConfirmedLoss,
		},
		usersHandle: usersHandle, infoBefore: info, minIdleTimeout: reqTimeout,
	})
}

// lookUpStream returns the users stream and its info, with the number of its keys. The load is later checked against
// that number, to detect missing records.
func (v *View) lookUpStream(ctx context.Context, timeout time.Duration) (jetstream.Stream, *jetstream.StreamInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	if v.streamHandle == nil { // caching the stream saves a request while the lease is running out
		handle, err := stream.Find(ctx, v.js, usersStream)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			v.setFault(faultAbsent)
		}
		if err != nil {
			return nil, nil, err
		}
		v.streamHandle = handle
	}

	info, err := countKeys(ctx, v.streamHandle)
	if errors.Is(err, jetstream.ErrStreamNotFound) { // the next attempt calls Find, which confirms whether the stream is really gone
		v.streamHandle = nil
	}
	if err != nil {
		return nil, nil, err
	}
	return v.streamHandle, info, nil
}

// checkStreamConfig checks that the users stream is configured as expected, and notes its storage format level.
func (v *View) checkStreamConfig(config jetstream.StreamConfig) error {
	level, err := stream.LevelOf(config)
	if err != nil {
		return err
	}

	err = stream.Check(config)
	if level < stream.OldestRunnableLevel {
		v.setTooOld(err)
	}
	if err != nil {
		return err
	}
	v.setStreamLevel(level)
	return nil
}

// checkIdentity checks that the stream has not been recreated, by comparing created with the creation time that the View
// knows. If they differ, earlier revisions are meaningless: it discards the View's data and lease, and returns errUntrusted.
func (v *View) checkIdentity(created time.Time) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	knownCreated := v.data.created
	if knownCreated.IsZero() || knownCreated.Equal(created) {
		return nil
	}

	v.dropLease("the stream was made again")

	// Also forget what was learned from the old stream about lost records and barrier times.
	v.lossDetector.rollback = nil
	v.dater = barrierDater{}
	v.data = viewData{Table: access.NewTable(v.cfg.Keep)}
	clear(v.accessCache)
	return fmt.Errorf("%w: stream %s was made again at %s", errUntrusted, usersStream, created.Format(time.RFC3339Nano))
}

// consume fills the View, an in-memory copy of the access records, from the consumer in load. It runs until an error
// occurs or ctx is canceled, in two phases:
//   - Loading: it reads all existing records into a new table, checks that none is missing, and installs the table in
//     the View. If records are missing, it normally fails, so that the caller tries another replica.
//   - Following: it applies each new record as it arrives.
func (v *View) consume(ctx context.Context, load *feedLoad) error {
	reader := load.feed.reader
	load.begin()
	if reader.Pending == 0 { // with nothing to read, the loop below wouldn't get to finish the load
		_ = load.tryFinish(ctx) // a replica that is behind gets more time in the loop below
	}

	prefix := stream.Subject(stream.Users, "")
	for m, err := range reader.Messages(ctx) {
		switch {
		case errors.Is(err, stream.ErrForeign):
			return fmt.Errorf("%w: stream %s: %w", errUntrusted, usersStream, err)
		case load.isCatchingUp && errors.Is(err, nats.ErrTimeout): // no more records arrive, so the replica was not just catching up
			return load.missingRecordsError()
		case err != nil:
			return fmt.Errorf("stream %s: %w", usersStream, err)
		}

		r := m.Record(prefix)
		if !load.isInstalled {
			if err := load.add(ctx, r, m.Pending); err != nil {
				return err
			}
			continue
		}

		if err := v.applyRecord(r, m.Header.Get(WriterHeader)); err != nil {
			return err
		}
		if v.data.staleAfterAcceptedLoss { // an operator has accepted a data loss, so the table must be reloaded
			return errLossAccepted
		}
		v.refreshStreamLevel(ctx)
	}
	return context.Cause(ctx)
}
