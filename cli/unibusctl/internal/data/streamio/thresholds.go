package streamio

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"unibus.internal/internal/jsapi"
)

// This file keeps consumers with an inactive_threshold from expiring, and taking their messages along, before their programs can come
// back. A pause does not stop that timer. So such a consumer is held: it has holdTime added to its threshold.

const (
	// holdTime outlasts any restore or move. It is no round number, which a program might have chosen.
	holdTime = 137 * 365 * 24 * time.Hour
	// maxHeldThreshold is longer than anything that needs a hold.
	maxHeldThreshold = 300 * 24 * time.Hour
	// deferredKey is in the metadata of a stream whose own settings do not allow a held consumer. Its value has these settings as JSON.
	deferredKey = "unibus.deferred-settings"
)

func needsHold(threshold time.Duration) bool { return threshold > 0 && threshold <= maxHeldThreshold }

// CanExpire reports whether the stream has a consumer that a writer holds.
func (s Stream) CanExpire() bool {
	return slices.ContainsFunc(s.Consumers, func(c Consumer) bool { return needsHold(c.settings().InactiveThreshold) })
}

// DescribeThresholds returns a note for each consumer that expires after its release.
func (s Stream) DescribeThresholds() (notes []string) {
	consequence := ""
	if s.Config.Retention == "interest" {
		consequence = ", and with it the messages that only it needs"
	}
	for _, c := range s.Consumers {
		if threshold := c.settings().InactiveThreshold; needsHold(threshold) && !c.settings().Sourcing {
			notes = append(notes, fmt.Sprintf("consumer %s has inactive_threshold %s: unless a program uses it within that time from now, it expires%s",
				c.Name, threshold, consequence))
		}
	}
	return notes
}

// untilRelease returns the settings of the open stream while its consumers are held.
func (w *Writer) untilRelease(own jsapi.StreamConfig) jsapi.StreamConfig {
	changes := w.settingsForConsumers(own)
	if !w.CanExpire() || len(changes) == 0 {
		return own
	}
	deferred := jsapi.WithFields(nil, jsapi.Fields{"consumer_limits": own.ConsumerLimits, "subjects": own.Subjects})
	return own.With(changes).With(Mark{deferredKey, string(deferred)}.AddTo(own))
}

// ReleaseConsumers gives the held consumers of an open stream their own thresholds, which begin to run. It changes no others, and
// reports whether it has changed anything.
func (c *Client) ReleaseConsumers(ctx context.Context, name string) (hasChanged bool, err error) {
	consumers, err := c.Consumers(ctx, name)
	if err != nil {
		return false, err
	}
	err = forEachConsumer(consumers, func(consumer jsapi.ConsumerInfo) error {
		if !IsHeld(consumer) {
			return nil
		}
		own := jsapi.ConsumerConfigOf(consumer.Config).InactiveThreshold - holdTime
		return c.updateConsumer(ctx, name, consumer, jsapi.Fields{"inactive_threshold": own})
	})
	if err != nil {
		return false, err
	}
	info, err := c.WaitForLeader(ctx, name)
	var deferred jsapi.Fields
	if err != nil || json.Unmarshal([]byte(info.Config.Metadata[deferredKey]), &deferred) != nil {
		return slices.ContainsFunc(consumers, IsHeld), err
	}
	delete(info.Config.Metadata, deferredKey)
	changes := jsapi.Fields{"consumer_limits": deferred["consumer_limits"], "subjects": deferred["subjects"], "metadata": info.Config.Metadata}
	return true, c.UpdateStream(ctx, info.Config.With(changes))
}

// IsHeld reports whether a consumer still lacks its own inactive_threshold.
func IsHeld(c jsapi.ConsumerInfo) bool {
	return needsHold(jsapi.ConsumerConfigOf(c.Config).InactiveThreshold - holdTime)
}
