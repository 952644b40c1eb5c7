package backup

import (
	"context"
	"encoding/json"
	"slices"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
)

// MissingConsumer is a consumer that is in the backup, but not on the existing stream. A restore doesn't create it,
// because it may have been deleted on purpose, and would then keep an interest stream from removing messages.
type MissingConsumer struct {
	Name    string          `json:"name"`
	NextSeq uint64          `json:"next_seq" doc:"The sequence number to resume from. All earlier messages had been acknowledged."`
	Config  json.RawMessage `json:"config" doc:"The configuration for a new consumer that resumes there."`
}

// findMissingConsumers fills in r.MissingConsumers with the backup's consumers that the existing stream doesn't have.
// Each comes with a configuration from which the operator can recreate it.
func (r *StreamReport) findMissingConsumers(ctx context.Context, c *streamio.Client, existing jsapi.StreamInfo) {
	// A stream that is still being restored gets its consumers from that restore.
	if len(r.consumers()) == 0 || existing.Config.Metadata[unfinishedKey] != "" {
		return
	}

	present, err := c.Consumers(ctx, r.name())
	if err != nil {
		r.addNote("its consumers were not compared: %v", err)
		return
	}

	for _, saved := range r.consumers() {
		settings := jsapi.ConsumerConfigOf(saved.Config)
		isPresent := slices.ContainsFunc(present, func(p jsapi.ConsumerInfo) bool { return p.Name == saved.Name })

		// The servers create direct and sourcing consumers themselves.
		if isPresent || settings.Direct || settings.Sourcing {
			continue
		}

		// Make the recreated consumer continue after its last delivered message.
		next := saved.State.Delivered.Stream + 1
		start := jsapi.Fields{"deliver_policy": "by_start_sequence", "opt_start_seq": next, "opt_start_time": nil}

		// Deliver everything instead in three cases. A work queue allows no start sequence, and only has unfinished
		// messages anyway. In a recreated stream, the old sequence would skip messages. And a consumer that had
		// delivered nothing needs no position.
		mayBeAnotherStream := r.Action != ActionSame && existing.Created.Sub(r.saved.Created).Abs() > stream.ClockTolerance
		if existing.Config.Retention == "workqueue" || mayBeAnotherStream || next == 1 {
			start = jsapi.Fields{"deliver_policy": "all", "opt_start_seq": nil, "opt_start_time": nil}
		}
		r.MissingConsumers = append(r.MissingConsumers, MissingConsumer{saved.Name, next, jsapi.WithFields(saved.Config, start)})
	}
}
