package streamio

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"unibus.internal/internal/natsd/jsapi"
)

// This file keeps consumers with an inactive_threshold from expiring, and taking their messages with them, before their
// applications can reconnect. Pausing a consumer doesn't stop that timer. So such a consumer is "held": holdTime is
// added to its threshold until ReleaseConsumers is called.

const (
	// holdTime outlasts any restore or migration. It isn't a round number, which an application might have chosen.
	holdTime = 137 * 365 * 24 * time.Hour
	// maxHeldThreshold is the longest inactive threshold that needs a hold.
	maxHeldThreshold = 300 * 24 * time.Hour
	// deferredKey is a metadata key of streams whose final settings don't allow a held consumer. Its value has those
	// settings as JSON.
	deferredKey = "unibus.deferred-settings"
)

// couldExpireDuringRestore reports whether a consumer with this inactive threshold could expire before a restore or migration ends.
func couldExpireDuringRestore(threshold time.Duration) bool {
	return threshold > 0 && threshold <= maxHeldThreshold
}

// CanExpire reports whether the stream has a consumer whose inactive threshold a Writer extends, and which therefore
// needs [Client.ReleaseConsumers].
func (s Stream) CanExpire() bool {
	return slices.ContainsFunc(s.Consumers, func(c Consumer) bool { return couldExpireDuringRestore(c.settings().InactiveThreshold) })
}

// DescribeThresholds returns a warning for each consumer that will expire for inactivity unless an application uses it
// soon after the stream is restored.
func (s Stream) DescribeThresholds() (notes []string) {
	consequence := ""
	if s.Config.Retention == "interest" {
		consequence = ", and with it the messages that only it needs"
	}

	for _, c := range s.Consumers {
		// Skip thresholds that are too long to matter, and the consumers that the server creates for mirrors and
		// sources.
		if threshold := c.settings().InactiveThreshold; couldExpireDuringRestore(threshold) && !c.settings().Sourcing {
			notes = append(notes, fmt.Sprintf("consumer %s has inactive_threshold %s: unless a program uses it within that time from now, it expires%s",
				c.Name, threshold, consequence))
		}
	}
	return notes
}

// configUntilRelease returns the stream's configuration for the last phase of a restore. In that phase, consumers still
// have a huge inactive threshold that keeps them from expiring, until ReleaseConsumers restores their real one.
//
// The result is normally final. But if final's settings would make the servers reject or alter a consumer, they stay
// overridden, and their real values are saved for ReleaseConsumers to apply.
func (w *Writer) configUntilRelease(final jsapi.StreamConfig) jsapi.StreamConfig {
	overrides := w.settingsForConsumers(final) // can affect only consumer_limits and subjects
	if !w.CanExpire() || len(overrides) == 0 { // no threshold was extended, or nothing conflicts
		return final
	}

	// Encode the real values of those two settings as JSON (WithFields adds them to an empty object). Then apply the
	// overrides, and store the JSON in the stream's metadata under deferredKey.
	savedJSON := jsapi.WithFields(nil, jsapi.Fields{"consumer_limits": final.ConsumerLimits, "subjects": final.Subjects})
	return final.With(overrides).With(Mark{deferredKey, string(savedJSON)}.AddTo(final))
}

// ReleaseConsumers is the last step of writing the named stream. It restores the original inactive thresholds of
// consumers that a Writer has extended, so that they can expire again, and applies any stream settings that had to wait
// for that. It reports whether it changed anything.
func (c *Client) ReleaseConsumers(ctx context.Context, name string) (hasChanged bool, err error) {
	consumers, err := c.Consumers(ctx, name)
	if err != nil {
		return false, err
	}

	err = forEachConsumer(consumers, func(consumer jsapi.ConsumerInfo) error {
		// A Writer extends ("holds") a threshold by adding holdTime to it.
		if !IsHeld(consumer) {
			return nil
		}
		originalThreshold := jsapi.ConsumerConfigOf(consumer.Config).InactiveThreshold - holdTime
		return c.updateConsumer(ctx, name, consumer, jsapi.Fields{"inactive_threshold": originalThreshold})
	})
	if err != nil {
		return false, err
	}

	// Apply the deferred stream settings. If there are none, Unmarshal fails on the empty string.
	info, err := c.WaitForLeader(ctx, name)
	var deferred jsapi.Fields
	if err != nil || json.Unmarshal([]byte(info.Config.Metadata[deferredKey]), &deferred) != nil {
		return slices.ContainsFunc(consumers, IsHeld), err
	}

	delete(info.Config.Metadata, deferredKey)
	changes := jsapi.Fields{"consumer_limits": deferred["consumer_limits"], "subjects": deferred["subjects"], "metadata": info.Config.Metadata}
	return true, c.UpdateStream(ctx, info.Config.With(changes))
}

// IsHeld reports whether a consumer still has the extended inactive_threshold that a Writer gave it.
func IsHeld(c jsapi.ConsumerInfo) bool {
	return couldExpireDuringRestore(jsapi.ConsumerConfigOf(c.Config).InactiveThreshold - holdTime)
}
