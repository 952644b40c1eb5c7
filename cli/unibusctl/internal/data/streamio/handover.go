package streamio

import (
	"context"
	"errors"
	"fmt"

	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

// This file uploads a stream of many messages to a pair of replicas, because a single replica syncs each message to its disk.
//
// The replica that has received the upload must then go. It keeps its own time of creation (see beginsAlone), and its server would hang if
// the stream were later scaled down to it and up again. So it hands the stream over to its follower, which stays as the only replica.

const (
	// minPairMessages take about as long to sync as a handover takes.
	minPairMessages = 2000
	// uploaderKey is in the metadata of a stream that is still a pair. Its value is the node that has received the upload, or "" until
	// that is known.
	uploaderKey = "unibus.uploader"
)

// errNotHandedOver is worth another upload.
var errNotHandedOver = term.Reworded("a second node could not take over the uploaded stream",
	"the node that has received it could not hand it over").Err()

// ErrShortFollower says that the second replica of an upload lacks messages. Another upload may succeed.
var ErrShortFollower = fmt.Errorf("%w whole", errNotHandedOver)

// AloneForRoom is a reason for Writer.WhyAlone.
const AloneForRoom = "its account has no room for a second replica during the upload"

// SpareDisk is what an account has left when all planned streams have their own replicas.
type SpareDisk struct{ Limit, Needed int64 }

// TakePair reports whether the account has room to upload a stream to a pair, and takes that room. Only a stream that ends with one
// replica needs any.
func (d *SpareDisk) TakePair(s Stream, replicas int) bool {
	if replicas > 1 || d.Limit < 0 || s.Messages < minPairMessages {
		return true
	}
	needed := d.Needed + max(s.Bytes, s.Config.MaxBytes)
	if needed > d.Limit {
		return false
	}
	d.Needed = needed
	return true
}

// choosePair reports whether to upload to a pair, and tells what keeps a large stream from it.
func (w *Writer) choosePair() bool {
	own := w.own()
	isSynced := !own.IsInMemory() && own.PersistMode != "async"
	if w.Messages < minPairMessages || !isSynced || !w.rights.updatesStreams {
		return false
	}
	switch {
	case w.HasEarlyReader: // it would take the follower for a new origin
		w.tellSlow("a mirror or source of it exists already")
	case w.WhyAlone != "":
		w.tellSlow(w.WhyAlone)
	default:
		return true
	}
	return false
}

func (w *Writer) tellSlow(why string) {
	if w.Log != nil {
		w.Log("this stream is written slowly, with a sync for each message, because " + why)
	}
}

// giveUpPair goes back to a single replica if the servers have refused a pair, as for a placement that only one node fits.
func (w *Writer) giveUpPair(err error) bool {
	isRefused := errors.As(err, new(*jsapi.Error)) && !jsapi.HasErrCode(err, jsapi.CodeStreamExists)
	isOfOrigin := jsapi.HasErrCode(err, jsapi.CodeMirrorSizeTooSmall) || jsapi.HasErrCode(err, jsapi.CodeSourceSizeTooSmall)
	if !w.isPair || !isRefused || isOfOrigin {
		return false
	}
	w.isPair = false
	w.tellSlow(fmt.Sprintf("the servers refuse a second replica: %v", err))
	return true
}

// IsAbandonedPair reports whether a stream is a pair whose upload has not ended, and that has nothing from elsewhere. The uploader leaves
// such a pair, which then never gets a leader.
func IsAbandonedPair(info jsapi.StreamInfo) bool {
	uploader, isPair := info.Config.Metadata[uploaderKey]
	mayHaveOwn := info.Config.IsSelfDriven() && info.State.LastSeq > 0
	return isPair && uploader == "" && info.Cluster.Leader == "" && !mayHaveOwn
}

// handOver leaves a pair with its follower as the only replica. It goes by what the servers have, so a later run can repeat it.
func (w *Writer) handOver(ctx context.Context) error {
	info, err := w.Client.WaitForLeader(ctx, w.name())
	uploader, isPair := info.Config.Metadata[uploaderKey]
	if err != nil || !isPair {
		return err
	}
	if uploader == "" {
		uploader = info.Cluster.Leader
		if err := w.Client.UpdateStream(ctx, info.Config.With(Mark{uploaderKey, uploader}.AddTo(info.Config))); err != nil {
			return err
		}
	}
	uploaded := w.state()
	if info.Cluster.Leader == uploader { // it has applied the stream's limits
		uploaded = info.State
	}
	follower, err := w.moveLeaderFrom(ctx, uploader)
	if err != nil {
		return err
	}
	if err := w.checkFollower(ctx, uploaded, follower); err != nil {
		return err
	}
	delete(info.Config.Metadata, uploaderKey)
	if err := w.Client.UpdateStream(ctx, info.Config.With(jsapi.Fields{"num_replicas": 1, "metadata": info.Config.Metadata})); err != nil {
		return err
	}
	if err := w.waitUntilSettled(ctx); err != nil {
		return err
	}
	if info, err = w.Client.WaitForLeader(ctx, w.name()); err != nil {
		return err
	}
	if info.Cluster.Leader == uploader { // the servers keep the leader, and an election has come between
		return errNotHandedOver
	}
	return w.checkPlaced(ctx)
}

// moveLeaderFrom returns what the follower says about the stream once it leads, and has come to its end.
func (w *Writer) moveLeaderFrom(ctx context.Context, uploader string) (jsapi.StreamInfo, error) {
	const maxStepDowns = 5
	for attempt := range maxStepDowns {
		// A follower cannot copy during an election, so stepping down early again and again would keep it empty.
		startDelay := lateCopyDelay
		if attempt == 0 && w.Bytes <= maxUnseenBytes {
			startDelay = copyStartDelay
		}
		info, err := w.waitForCopies(ctx, startDelay)
		if err != nil || info.Cluster.Leader != uploader {
			return info, err
		}
		w.hasSeenCopy = false
		_ = w.Client.Call(ctx, "STREAM.LEADER.STEPDOWN."+w.name(), nil, nil) // the next leader shows the result
		info, err = w.Client.WaitForLeader(ctx, w.name())
		if err != nil || (info.Cluster.Leader != uploader && info.State.LastSeq >= w.LastSeq) {
			return info, err
		}
	}
	return jsapi.StreamInfo{}, errNotHandedOver
}

// checkFollower returns ErrShortFollower if the follower, which leads now, lacks messages that no setting can have removed. It reads
// the stream only if the counts show that any are gone.
func (w *Writer) checkFollower(ctx context.Context, uploaded jsapi.StreamState, follower jsapi.StreamInfo) error {
	countGone := func(s jsapi.StreamState) uint64 { return s.LastSeq - s.Messages } // new messages do not change it
	if countGone(follower.State) <= countGone(uploaded) {
		return nil
	}
	read := w.newLasting(w.lasting.began)
	if _, err := w.Client.Snapshot(ctx, w.name(), w.Bytes, LargeChunkBytes, read.take); err != nil {
		return fmt.Errorf("%w: %w", errNotHandedOver, err)
	}
	after, err := w.Client.WaitForLeader(ctx, w.name())
	if err != nil {
		return err
	}
	if after.Cluster.Leader != follower.Cluster.Leader {
		return errNotHandedOver
	}
	if lost := w.countLost(read, uploaded.FirstSeq, after); lost > 0 {
		return fmt.Errorf("%w: %s lacks %d of its messages", ErrShortFollower, follower.Cluster.Leader, lost)
	}
	return nil
}

// checkPlaced returns an error if a consumer has lost its position in the handover.
func (w *Writer) checkPlaced(ctx context.Context) error {
	if len(w.Consumers) == 0 {
		return nil
	}
	return Retry(ctx, LeaderTimeout, func() error {
		consumers, err := w.Client.Consumers(ctx, w.name())
		for _, c := range consumers {
			if !w.isPlaced(c.Name, c.Position) {
				return fmt.Errorf("%w: its consumer %s has lost its position", errNotHandedOver, c.Name)
			}
		}
		return err
	})
}
