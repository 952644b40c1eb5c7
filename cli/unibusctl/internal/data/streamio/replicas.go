package streamio

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
)

// This file gives an uploaded stream its other replicas, and compares them.

// MaxConcurrentStreams is how many streams are worth writing at once. Each waits for up to 20 s while it is scaled.
const MaxConcurrentStreams = 32

var errUnsettled = term.Reworded("the servers have not finished adding the stream's replicas",
	"the servers have not finished scaling it").Err()

// ErrConsumerDropped is worth another upload. Once, 30 s after its start, a server deletes the consumers that the cluster does not know,
// and the cluster learns those of an upload only at its end.
var ErrConsumerDropped = term.Reworded("a server deleted the consumer, which can happen shortly after a server starts",
	"the servers have dropped it, as one does that has just started").Err()

// Replicate returns when the stream and its consumers have their own numbers of replicas. Only the leader has then said that these
// have the messages of a large stream or an interest stream; those of others may still be copying.
func (w *Writer) Replicate(ctx context.Context) (err error) {
	replicas := w.own().Replicas
	if w.rights, err = w.Client.findRights(ctx); err != nil {
		return err
	}
	if replicas < 2 {
		return w.scaleConsumers(ctx)
	}
	info, err := w.Client.WaitForLeader(ctx, w.name())
	for isDone := err != nil || info.Config.Replicas == replicas; !isDone; isDone = !w.dropRejectedSetting(err) {
		changes := jsapi.Fields{"num_replicas": replicas, "placement": w.own().Placement}
		if size, isGivenUp := w.Changes["max_msg_size"]; isGivenUp {
			changes["max_msg_size"] = size
		}
		err = w.Client.UpdateStream(ctx, info.Config.With(changes))
	}
	if err == nil {
		err = w.waitUntilSettled(ctx)
	}
	if err == nil {
		err = w.scaleConsumers(ctx)
	}
	if err == nil && (w.isPair || w.Bytes > MaxSmallStream || w.mayDropNeededMessages()) {
		_, err = w.waitForCopies(ctx, copyStartDelay)
	}
	if err != nil {
		return fmt.Errorf("it has its messages, but not yet its %d replicas: %w", replicas, err)
	}
	return nil
}

// waitUntilSettled waits until the stream and its consumers have leaders, and none is being scaled. A consumer that the other servers
// do not know yet would lose its position when the stream is scaled.
func (w *Writer) waitUntilSettled(ctx context.Context) error {
	if err := w.waitForStream(ctx); err != nil || len(w.Consumers) == 0 {
		return err
	}
	return w.Client.retryEagerly(ctx, loadTimeout, func(ctx context.Context) error {
		list, err := w.Client.ListOnce(ctx, "CONSUMER.LIST."+w.name())
		if err != nil {
			return err
		}
		for _, want := range w.Consumers {
			i := slices.IndexFunc(list.Consumers, func(c jsapi.ConsumerInfo) bool { return c.Name == want.Name })
			switch isLacking := i < 0 && !w.mayHaveExpired(want); {
			case isLacking && !slices.Contains(list.Missing, want.Name):
				return fmt.Errorf("its consumer %s: %w", want.Name, ErrConsumerDropped)
			case isLacking:
				return fmt.Errorf("its consumer %s: %w", want.Name, ErrNoResponse)
			case i >= 0 && list.Consumers[i].Cluster.Desired != nil:
				return errUnsettled
			}
		}
		return nil
	})
}

// mayHaveExpired is false for a consumer that this writer has held itself.
func (w *Writer) mayHaveExpired(c Consumer) bool {
	isHeld := w.mayHaveBegun && w.rights.updatesConsumers
	return c.settings().InactiveThreshold > 0 && !isHeld
}

func (w *Writer) waitForStream(ctx context.Context) error {
	_, err := w.pollLeaderUntil(ctx, func(info jsapi.StreamInfo) error {
		hasAllPeers := len(info.Cluster.Replicas)+1 >= info.Config.Replicas
		if info.State.LastSeq < w.LastSeq || info.Cluster.Desired != nil || !hasAllPeers {
			return errUnsettled
		}
		return nil
	})
	return err
}

// CompareReplicas returns an error unless enough replicas are whole, by what each server that answers says about its own. The leader's
// report is not enough: it calls its followers current even before they have begun to copy.
func (w *Writer) CompareReplicas(byNode map[string]map[string]appstream.Holding) error {
	var all []appstream.Holding
	for _, streams := range byNode {
		if held, ok := streams[w.name()]; ok {
			all = append(all, held)
		}
	}
	whole := len(slices.DeleteFunc(slices.Clone(all), func(held appstream.Holding) bool { return !w.isWhole(held, all) }))
	replicas := w.own().Replicas
	if !isReplicated(whole, replicas, len(byNode)) {
		return term.Reworded("only %d of the stream's %d replicas have all messages and consumer positions",
			"only %d of its %d replicas have all its messages and the positions of its consumers", whole, replicas).Err()
	}
	if whole < replicas {
		w.note("it has %d of its %d replicas, until the node that does not answer is back: unibusctl cluster status", whole, replicas)
	}
	return nil
}

func (w *Writer) isWhole(held appstream.Holding, all []appstream.Holding) bool {
	hasMore := func(other appstream.Holding) bool {
		return other.State.Messages > held.State.Messages+excess(other.State.LastSeq, held.State.LastSeq)
	}
	isOlder := func(other appstream.Holding) bool { return other.Created.Before(held.Created) }
	isMisplaced := func(c jsapi.ConsumerInfo) bool { return !w.isAtPlannedPosition(c.Name, c.Position) }
	hasOwnIdentity := (w.mayHaveBegun || w.isPair) && w.startsWithOneReplica() && slices.ContainsFunc(all, isOlder)
	return held.State.LastSeq >= w.LastSeq && !slices.ContainsFunc(all, hasMore) && !hasOwnIdentity && !slices.ContainsFunc(held.Consumers, isMisplaced)
}

// isReplicated reports whether enough replicas of a stream are whole: all of them, or a majority if they are all that answer.
func isReplicated(whole, replicas, answeringNodes int) bool {
	return whole >= replicas || (whole == answeringNodes && whole > replicas/2)
}
