package lease

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// feedLoad is the first phase of a feed. It reads the existing records of one replica into a new table, and installs
// that table in the View if it is complete. Only the feed's goroutine uses it.
type feedLoad struct {
	view           *View
	feed           activeFeed
	usersHandle    jetstream.Stream
	infoBefore     *jetstream.StreamInfo // the stream's state before the consumer was opened
	minIdleTimeout time.Duration         // the least time to wait for a record

	data              viewData
	loaded            uint64        // number of records read
	normalIdleTimeout time.Duration // the reader's timeout after the load
	isCatchingUp      bool          // the replica lacks records, but may only be lagging
	behindSince       time.Time     // when the replica was first found to be behind
	isInstalled       bool          // the load has finished, and the View uses data
}

// begin starts the new table, and shortens the reader's Silence: how long it waits for a record before it fails.
func (l *feedLoad) begin() {
	reader := l.feed.reader
	l.data = viewData{Table: access.NewTable(l.view.cfg.Keep), created: l.infoBefore.Created}

	// Give up even sooner on the local replica, or in a short-lived process (Brief). The server may stop at a corrupt
	// record that another node still has.
	idleTimeout := loadIdleTimeout
	if reader.Node == l.feed.localNode || l.view.cfg.Brief {
		idleTimeout = urgentRequestTimeout
	}

	// minIdleTimeout grows after each failure, so that the load can finish even on a busy cluster.
	l.normalIdleTimeout = reader.Silence
	reader.Silence = max(idleTimeout, l.minIdleTimeout)
	l.view.updateProgress(0, reader.Pending)
}

// add loads r, after which the replica has pending more records. After the last one it tries to finish the load.
func (l *feedLoad) add(ctx context.Context, r stream.Record, pending uint64) error {
	if err := l.view.loadRecord(&l.data, r); err != nil {
		return err
	}
	l.loaded++
	l.view.updateProgress(l.loaded, pending)

	if pending > 0 {
		return nil
	}
	return l.tryFinish(ctx)
}

// tryFinish is called whenever the load has read all that the replica has. It has three outcomes:
//   - The data are good. It installs them, sets isInstalled and returns nil.
//   - The replica is behind, but may catch up. It returns nil.
//   - The replica is unusable. It returns an error.
func (l *feedLoad) tryFinish(ctx context.Context) error {
	v := l.view
	hasLostRecords := l.detectLoss(ctx)

	// A replica that hasn't reached the stream's last sequence has probably just rejoined. Treating it as corrupt
	// would keep this process on another node for minutes, and make it depend on two nodes.
	l.isCatchingUp = hasLostRecords && l.feed.incompleteReplicas == 0 && l.data.lastSeq < l.infoBefore.State.LastSeq

	hasUntriedReplica := l.feed.incompleteReplicas < stream.Replicas
	if hasLostRecords && !l.isCatchingUp {
		othersOnlySuspected := l.feed.isLossOnlySuspected && l.data.lacksKnownRevision() // whereas this loss is certain
		if hasUntriedReplica || othersOnlySuspected {
			return l.missingRecordsError()
		}

		// No other replica is worth trying, so go on without those records. Mark their keys as unreadable, which denies
		// the access that depends on them.
		if areDenied := l.data.denyMissingKeys(ctx, v.cfg.Conn); !areDenied {
			return l.missingRecordsError()
		}
	}

	// The data must also include the newest record that this process remembers, unless all replicas have been ruled out.
	awaitsRememberedRecord := hasUntriedReplica && l.data.lacksRecordAt(v.PersistedState().Record)
	if !l.isCatchingUp && !awaitsRememberedRecord {
		l.isInstalled = v.installData(l.data, l.feed) // false if the data are older than the View's current data
	}
	if l.isInstalled {
		l.feed.reader.Silence = l.normalIdleTimeout // watchFeed notices a stalled consumer before this timeout
		return nil
	}

	// The replica is behind. Give it loadIdleTimeout to catch up.
	if l.behindSince.IsZero() {
		l.behindSince = v.cfg.Now()
		l.feed.reader.Silence = loadIdleTimeout
	}
	switch {
	case v.cfg.Now().Sub(l.behindSince) <= loadIdleTimeout:
		return nil
	case awaitsRememberedRecord:
		return l.missingRecordsError()
	}
	return errReplicaBehind
}

// detectLoss reports whether the loaded data lack records, and notes the evidence in them. That is the View's previous
// data, the saved checkpoint, and the stream's key count.
func (l *feedLoad) detectLoss(ctx context.Context) bool {
	v := l.view
	l.data.findRegressions(&v.data) // only this goroutine changes v.data, so no lock is needed

	v.mu.RLock()
	l.data.applyCheckpoint(v.lossDetector.Checkpoint)
	v.mu.RUnlock()

	return l.data.confirmLoss(l.infoBefore.State, func() (jetstream.StreamState, error) {
		reqCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
		defer cancel()
		info, err := countKeys(reqCtx, l.usersHandle)
		if err != nil {
			return jetstream.StreamState{}, err
		}
		return info.State, nil
	})
}

// missingRecordsError returns the error for a replica that lacks records. It tells a certain loss from a suspected one.
func (l *feedLoad) missingRecordsError() error {
	if l.data.lacksKnownRevision() {
		return fmt.Errorf("%s: %w", l.feed.reader.Node, errConfirmedLoss)
	}
	return fmt.Errorf("%s: %w", l.feed.reader.Node, errRecordsLost)
}
