package streamio

import (
	"context"
	"errors"
	"fmt"

	"unibus.internal/cli/unibusctl/internal/wording"
	"unibus.internal/internal/jsapi"
)

// This file uploads a stream with many messages to a pair of replicas. That is faster, because a single replica syncs
// each message to disk.
//
// The replica that received the upload (the uploader) must then be dropped. It has a different creation time (see
// hasSingleReplicaPhase), and its server would hang if the stream were later scaled down to it and up again. So the
// uploader hands the stream over to its follower, which remains as the only replica.

const (
	// minPairMessages is the number of messages that take about as long to sync as a handover takes.
	minPairMessages = 2000
	// uploaderKey is a metadata key of streams that haven't been handed over yet. Its value is the node that received
	// the upload, or "" until that is known.
	uploaderKey = "unibus.uploader"
)

// errNotHandedOver means that the handover failed. Another upload may succeed.
var errNotHandedOver = wording.Reworded("a second node could not take over the uploaded stream",
	"the node that has received it could not hand it over").Err()

// ErrIncompleteFollower means that the second replica of an upload is missing messages. Another upload may succeed.
var ErrIncompleteFollower = fmt.Errorf("%w whole", errNotHandedOver)

// NoSpaceForPair is a value for Writer.SingleReplicaReason.
const NoSpaceForPair = "its account has no room for a second replica during the upload"

// SpareDisk tracks an account's free disk space. Limit is negative if there is no limit. Needed is the space that all
// planned streams take with their final replicas, plus anything reserved by ReservePair.
type SpareDisk struct{ Limit, Needed int64 }

// ReservePair reserves the disk space for the second replica that stream s has temporarily, when it is uploaded to a
// pair of replicas for speed. It reports whether the account has enough. replicas is the stream's final number of
// replicas.
func (d *SpareDisk) ReservePair(s Stream, replicas int) bool {
	// Nothing is needed if the second replica is already counted, the disk is unlimited, or s is too small for a pair.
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

// shouldUploadToPair reports whether to give a single-replica stream a second replica during the upload, which avoids a
// disk sync for each message. If a large stream would benefit but can't use a pair, it logs the reason.
func (w *Writer) shouldUploadToPair() bool {
	config := w.finalConfig()
	syncsEachMessage := !config.IsInMemory() && config.PersistMode != "async"
	if w.Messages < minPairMessages || !syncsEachMessage || !w.permissions.canUpdateStreams {
		return false
	}

	switch {
	case w.HasEarlyReader: // the existing mirror or source would mistake the follower for a new stream
		w.logSlowUpload("a mirror or source of it exists already")
	case w.SingleReplicaReason != "":
		w.logSlowUpload(w.SingleReplicaReason)
	default:
		return true
	}
	return false
}

func (w *Writer) logSlowUpload(why string) {
	if w.Log != nil {
		w.Log("this stream is written slowly, with a sync for each message, because " + why)
	}
}

// fallBackToOneReplica switches the upload from two replicas to one if err shows that the servers rejected two, for
// example because only one node fits the placement. It reports whether it did, in which case the caller should retry.
func (w *Writer) fallBackToOneReplica(err error) bool {
	isRejected := errors.As(err, new(*jsapi.Error)) && !jsapi.HasErrCode(err, jsapi.CodeStreamExists)
	isAboutMaxMsgSize := jsapi.HasErrCode(err, jsapi.CodeMirrorSizeTooSmall) || jsapi.HasErrCode(err, jsapi.CodeSourceSizeTooSmall) // these errors have nothing to do with the number of replicas
	if !w.isPairUpload || !isRejected || isAboutMaxMsgSize {
		return false
	}

	w.isPairUpload = false
	w.logSlowUpload(fmt.Sprintf("the servers refuse a second replica: %v", err))
	return true
}

// IsAbandonedPair reports whether a stream looks like the remains of an unfinished upload to two replicas, with no
// messages from elsewhere. The node that received such an upload drops its replica, so the stream never gets a leader.
func IsAbandonedPair(info jsapi.StreamInfo) bool {
	uploader, isPair := info.Config.Metadata[uploaderKey]
	mayHaveOtherMessages := info.Config.IsSelfDriven() && info.State.LastSeq > 0
	return isPair && uploader == "" && info.Cluster.Leader == "" && !mayHaveOtherMessages
}

// handOver finishes the upload of a single-replica stream that was temporarily given two replicas for speed. It moves
// leadership from the node that received the upload to its follower, and then scales the stream down to that follower.
// It works from the servers' current state, so a later run can repeat it.
func (w *Writer) handOver(ctx context.Context) error {
	info, err := w.Client.WaitForLeader(ctx, w.name())
	uploader, isPair := info.Config.Metadata[uploaderKey] // the key marks a stream that hasn't been handed over yet
	if err != nil || !isPair {
		return err
	}

	// Record which node received the upload before leadership moves.
	if uploader == "" {
		uploader = info.Cluster.Leader
		if err := w.Client.UpdateStream(ctx, info.Config.With(Mark{uploaderKey, uploader}.AddTo(info.Config))); err != nil {
			return err
		}
	}

	// Prefer the uploader's view of what was stored, because it has applied the stream's limits.
	uploaded := w.uploadState()
	if info.Cluster.Leader == uploader {
		uploaded = info.State
	}

	follower, err := w.moveLeaderFrom(ctx, uploader)
	if err != nil {
		return err
	}
	if err := w.checkFollower(ctx, uploaded, follower); err != nil {
		return err
	}

	// Scaling down keeps the leader's replica.
	delete(info.Config.Metadata, uploaderKey)
	if err := w.Client.UpdateStream(ctx,
		info.Config.With(jsapi.Fields{"num_replicas": 1, "metadata": info.Config.Metadata})); err != nil {
		return err
	}
	if err := w.waitUntilSettled(ctx); err != nil {
		return err
	}

	// An election in the meantime may have left the wrong replica.
	if info, err = w.Client.WaitForLeader(ctx, w.name()); err != nil {
		return err
	}
	if info.Cluster.Leader == uploader {
		return errNotHandedOver
	}
	return w.checkHandoverPositions(ctx)
}

// moveLeaderFrom moves a two-replica stream's leadership from uploader, the node that received the upload, to the
// follower. It waits for the follower to copy the stream, and then makes uploader step down, retrying if needed. It
// returns the stream's info once the follower is the leader and has reached the last uploaded message.
func (w *Writer) moveLeaderFrom(ctx context.Context, uploader string) (jsapi.StreamInfo, error) {
	const maxStepDowns = 5
	for attempt := range maxStepDowns {
		// A follower can't copy during an election, so repeatedly stepping down too early would keep it empty.
		// startDelay is how long to wait for the copy to begin. Use the short delay only for the first attempt on a
		// small stream.
		startDelay := lateCopyDelay
		if attempt == 0 && w.Bytes <= maxUnseenBytes {
			startDelay = minCopyStartWait
		}
		info, err := w.waitForCopies(ctx, startDelay)
		if err != nil || info.Cluster.Leader != uploader {
			return info, err
		}

		w.sawFollowerCopying = false                                         // waitForCopies must look for a new copy after the election
		_ = w.Client.Call(ctx, "STREAM.LEADER.STEPDOWN."+w.name(), nil, nil) // the result is checked below
		info, err = w.Client.WaitForLeader(ctx, w.name())
		if err != nil || (info.Cluster.Leader != uploader && info.State.LastSeq >= w.LastSeq) {
			return info, err
		}
	}
	return jsapi.StreamInfo{}, errNotHandedOver
}

// checkFollower verifies the former follower, which is now the leader, against the state of the stream as uploaded. It
// returns ErrIncompleteFollower if messages are missing that the stream's settings can't have removed.
func (w *Writer) checkFollower(ctx context.Context, uploaded jsapi.StreamState, follower jsapi.StreamInfo) error {
	// Skip reading the stream if the follower has removed no more messages than the uploader had. New messages don't
	// affect that count.
	countRemoved := func(s jsapi.StreamState) uint64 { return s.LastSeq - s.Messages }
	if countRemoved(follower.State) <= countRemoved(uploaded) {
		return nil
	}

	// Read the follower's messages, and make sure that it was still the leader at the end.
	present := w.newRequiredMessages(w.required.began) // collects those of the follower's messages that the stream must keep
	if _, err := w.Client.Snapshot(ctx, w.name(), w.Bytes, LargeChunkBytes, present.collect); err != nil {
		return fmt.Errorf("%w: %w", errNotHandedOver, err)
	}
	afterRead, err := w.Client.WaitForLeader(ctx, w.name())
	if err != nil {
		return err
	}
	if afterRead.Cluster.Leader != follower.Cluster.Leader {
		return errNotHandedOver
	}

	if lost := w.countLost(present, uploaded.FirstSeq, afterRead); lost > 0 {
		return fmt.Errorf("%w: %s lacks %d of its messages", ErrIncompleteFollower, follower.Cluster.Leader, lost)
	}
	return nil
}

// checkHandoverPositions returns an error if a consumer lost its position when the stream was handed over to its second
// replica.
func (w *Writer) checkHandoverPositions(ctx context.Context) error {
	if len(w.Consumers) == 0 {
		return nil
	}

	return Retry(ctx, LeaderTimeout, func() error {
		consumers, err := w.Client.Consumers(ctx, w.name())
		for _, c := range consumers {
			if !w.isAtPlannedPosition(c.Name, c.Position) {
				return fmt.Errorf("%w: its consumer %s has lost its position", errNotHandedOver, c.Name)
			}
		}
		return err
	})
}
