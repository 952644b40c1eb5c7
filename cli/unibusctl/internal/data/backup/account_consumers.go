package backup

import (
	"context"
	"encoding/json"
	"slices"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// MissingConsumer is a consumer of the backup that an existing stream lacks. A restore does not create it: it may have been
// deleted on purpose, and would then hold back the messages of an interest stream.
type MissingConsumer struct {
	Name    string          `json:"name"`
	NextSeq uint64          `json:"next_seq"` // it had acknowledged all before
	Config  json.RawMessage `json:"config"`   // of a new consumer that goes on there
}

// findMissingConsumers compares the names of an existing stream's consumers with those in the backup.
func (r *StreamReport) findMissingConsumers(ctx context.Context, c *streamio.Client, here jsapi.StreamInfo) {
	if len(r.consumers()) == 0 || here.Config.Metadata[unfinishedKey] != "" {
		return
	}
	present, err := c.Consumers(ctx, r.name())
	if err != nil {
		r.note("its consumers were not compared: %v", err)
		return
	}
	for _, saved := range r.consumers() {
		settings := jsapi.ConsumerConfigOf(saved.Config)
		isPresent := slices.ContainsFunc(present, func(p jsapi.ConsumerInfo) bool { return p.Name == saved.Name })
		if isPresent || settings.Direct || settings.Sourcing {
			continue
		}
		next := saved.State.Delivered.Stream + 1
		start := jsapi.Fields{"deliver_policy": "by_start_sequence", "opt_start_seq": next, "opt_start_time": nil}
		// A work queue allows no start, and has only unfinished messages. In a stream that was made anew, the number would skip some.
		mayBeAnotherStream := r.Action != ActionSame && here.Created.Sub(r.saved.Created).Abs() > stream.ClockTolerance
		if here.Config.Retention == "workqueue" || mayBeAnotherStream || next == 1 {
			start = jsapi.Fields{"deliver_policy": "all", "opt_start_seq": nil, "opt_start_time": nil}
		}
		r.MissingConsumers = append(r.MissingConsumers, MissingConsumer{saved.Name, next, jsapi.WithFields(saved.Config, start)})
	}
}
