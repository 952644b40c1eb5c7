package streamio

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

// This file has the settings of consumers until their stream is open, and gives them their own.

const (
	// redeliveryDelay is longer than a consumer's new leader waits before it looks for messages that are overdue.
	redeliveryDelay = 3 * time.Second
	// maxConcurrentUpdates bounds the requests about the consumers of one stream that are in flight.
	maxConcurrentUpdates = 8
)

func (w *Writer) pausesConsumers() bool { return len(w.interimSettings()) > 0 }

func (w *Writer) interimConsumer(c Consumer, isPaused bool) json.RawMessage {
	own := c.settings()
	changes := jsapi.Fields{"name": c.Name} // the configuration lacks a name that the server has chosen
	followsStream := w.isPair || (w.beginsAlone() && own.Replicas > 1)
	if followsStream || !fitsReplicas(own, w.own()) {
		changes["num_replicas"] = 0
	}
	if isPaused {
		changes["pause_until"] = time.Now().Add(holdTime).UTC()
	}
	// A source that has outlived the original may still listen on the old subject. It would take the written stream for the
	// original, and acknowledge new messages below its old position without copying them. Instead, it now has to request the
	// consumer again, which compares the identities and sets a new subject.
	if own.Sourcing && own.Durable != "" {
		changes["deliver_subject"] = "$JS.S.restored." + c.Name
	}
	if w.rights.updatesConsumers && needsHold(own.InactiveThreshold) {
		changes["inactive_threshold"] = own.InactiveThreshold + holdTime
	}
	return jsapi.WithFields(c.Config, changes)
}

// fitsReplicas reports whether the servers would create the consumer. Its stream may have been scaled, or got another retention.
func fitsReplicas(c jsapi.ConsumerConfig, of jsapi.StreamConfig) bool {
	if c.Replicas == 0 || c.Replicas == of.Replicas {
		return true
	}
	return c.Replicas < of.Replicas && !of.RemovesConsumed()
}

// findDiffering returns the written consumers for which differs is true, and the own settings of all by name.
func (w *Writer) findDiffering(
	ctx context.Context, differs func(now, own jsapi.ConsumerConfig) bool,
) ([]jsapi.ConsumerInfo, map[string]jsapi.ConsumerConfig, error) {
	if len(w.Consumers) == 0 {
		return nil, nil, nil
	}
	byName := map[string]jsapi.ConsumerConfig{}
	for _, c := range w.Consumers {
		byName[c.Name] = c.settings()
	}
	present, err := w.Client.Consumers(ctx, w.name())
	return slices.DeleteFunc(present, func(c jsapi.ConsumerInfo) bool {
		own, isWritten := byName[c.Name]
		return !isWritten || !differs(jsapi.ConsumerConfigOf(c.Config), own)
	}), byName, err
}

// scaleConsumers sets the numbers of replicas that the interim replicas of the stream have not allowed.
func (w *Writer) scaleConsumers(ctx context.Context) error {
	of := w.own()
	if !slices.ContainsFunc(w.Consumers, func(c Consumer) bool { return c.settings().Replicas > 0 }) {
		return nil
	}
	differing, own, err := w.findDiffering(ctx, func(now, own jsapi.ConsumerConfig) bool {
		return own.Replicas > 0 && now.Replicas != own.Replicas && fitsReplicas(own, of)
	})
	if err != nil {
		return err
	}
	if !w.rights.updatesConsumers {
		for _, c := range differing {
			w.note("consumer %s has num_replicas 0 in place of %d, because the auth services are too old", c.Name, own[c.Name].Replicas)
		}
		return nil
	}
	err = forEachConsumer(differing, func(c jsapi.ConsumerInfo) error {
		return w.Client.updateConsumer(ctx, of.Name, c, jsapi.Fields{"num_replicas": own[c.Name].Replicas})
	})
	if err != nil {
		return err
	}
	return w.waitUntilSettled(ctx)
}

// resumeConsumers ends the writer's pause. A consumer whose original was paused stays paused until the same time.
func (w *Writer) resumeConsumers(ctx context.Context) error {
	isPaused := func(now, own jsapi.ConsumerConfig) bool { return !now.PauseUntil.Equal(own.PauseUntil) }
	paused, own, err := w.findDiffering(ctx, isPaused)
	if err != nil {
		return err
	}
	hasOverdueValues := func(c jsapi.ConsumerInfo) bool {
		return c.Unacknowledged > 0 && own[c.Name].DeliverPolicy == "last_per_subject"
	}
	if slices.ContainsFunc(paused, hasOverdueValues) { // newer values would overtake them
		if err := stream.Pause(ctx, redeliveryDelay); err != nil {
			return err
		}
	}
	err = forEachConsumer(paused, func(c jsapi.ConsumerInfo) error {
		return w.Client.update(ctx, "CONSUMER.PAUSE."+w.name()+"."+c.Name, jsapi.Fields{"pause_until": own[c.Name].PauseUntil})
	})
	if err != nil {
		return err
	}
	return Retry(ctx, LeaderTimeout, func() error { // the servers respond before the pause has ended
		paused, _, err := w.findDiffering(ctx, isPaused)
		if len(paused) > 0 {
			return term.Reworded("the stream's consumer %s could not be resumed, and is still paused",
				"its consumer %s is still paused", paused[0].Name).Err()
		}
		return err
	})
}

func (c *Client) updateConsumer(ctx context.Context, streamName string, consumer jsapi.ConsumerInfo, changes jsapi.Fields) error {
	request := jsapi.Fields{"stream_name": streamName, "action": "update", "config": jsapi.WithFields(consumer.Config, changes)}
	return c.update(ctx, "CONSUMER.CREATE."+streamName+"."+consumer.Name, request)
}

// forEachConsumer calls update for several consumers at a time, and returns the first error. A consumer that is gone needs no update.
func forEachConsumer(consumers []jsapi.ConsumerInfo, update func(jsapi.ConsumerInfo) error) error {
	errs := make([]error, len(consumers))
	ForEach(consumers, maxConcurrentUpdates, func(i int, c jsapi.ConsumerInfo) {
		err := update(c)
		isGone := jsapi.HasErrCode(err, jsapi.CodeConsumerNotFound) || jsapi.HasErrCode(err, jsapi.CodeConsumerDoesNotExist)
		if err != nil && !isGone {
			errs[i] = fmt.Errorf("its consumer %s: %w", c.Name, err)
		}
	})
	return cmp.Or(errs...)
}
