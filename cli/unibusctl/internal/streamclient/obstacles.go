package streamclient

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/wording"
)

// busyWorkerWindow is how long after its last delivery or acknowledgement a consumer still counts as being read. A
// worker has no pull request waiting while it processes a batch.
const busyWorkerWindow = 30 * time.Second

// Obstacle is a reason why a consumer delivers nothing, or less than its application expects. Summary contains subjects
// that an application has chosen, so display it only as text.
type Obstacle struct {
	Kind    string `json:"kind" doc:"One of filter_mismatch, paused, ack_window_full, nobody_pulling and nobody_subscribed."`
	Summary string `json:"summary"`
	Advice  string `json:"advice"`
}

// consumerInfo is a server's response about a consumer, including who reads from it.
type consumerInfo struct {
	jsapi.ConsumerInfo
	readers
}

// readers is what a consumer's leader knows about the clients that read from it.
type readers struct {
	WaitingPulls int  `json:"num_waiting"`
	IsPushBound  bool `json:"push_bound"` // a client is subscribed to the deliver subject
	IsPaused     bool `json:"paused"`

	idleFor    time.Duration // since the last delivery or acknowledgement; very long if there has been none
	reportedAt time.Time
}

// UnmarshalJSON also fills idleFor and reportedAt, by the server's clock.
func (i *consumerInfo) UnmarshalJSON(data []byte) error {
	type activity struct {
		Last time.Time `json:"last_active"`
	}
	var times struct {
		Now       time.Time `json:"ts"`
		Delivered activity  `json:"delivered"`
		AckFloor  activity  `json:"ack_floor"`
	}
	for _, part := range []any{&i.ConsumerInfo, &i.readers, &times} {
		if err := json.Unmarshal(data, part); err != nil {
			return err
		}
	}

	i.reportedAt = times.Now
	i.idleFor = min(times.Now.Sub(times.Delivered.Last), times.Now.Sub(times.AckFloor.Last))
	return nil
}

// findObstacles returns the reasons why consumer c of stream delivers nothing, most fundamental first. It is never nil.
func findObstacles(c *Consumer, r consumerInfo, stream jsapi.StreamInfo) []Obstacle {
	obstacles := []Obstacle{}
	for _, filter := range unmatchableFilters(c.Filters, stream.Config) {
		obstacles = append(obstacles, Obstacle{
			Kind: "filter_mismatch",
			Summary: fmt.Sprintf("The filter %s can't match any of the stream's subjects (%s), so it selects no new message.",
				filter, strings.Join(stream.Config.Subjects, " ")),
			Advice: "Correct the filter, or add the subject to the stream.",
		})
	}

	if len(obstacles) == 0 && matchesNoStoredMessage(c, r, stream.State) {
		obstacles = append(obstacles, Obstacle{
			Kind: "filter_mismatch",
			Summary: fmt.Sprintf("The stream has %s, but none matches the filter %s.",
				wording.Pluralize(int(stream.State.Messages), "message"), strings.Join(c.Filters, " or ")),
			Advice: "If this consumer should get them, compare its filter with the subjects that the application publishes to.",
		})
	}

	if r.IsPaused {
		obstacles = append(obstacles, Obstacle{
			Kind:    "paused",
			Summary: "This consumer is paused until " + wording.FormatTime(&c.config.PauseUntil) + ".",
			Advice:  "It delivers nothing until then, unless it is resumed.",
		})
	}

	if c.MaxUnacked > 0 && c.Unacked >= c.MaxUnacked {
		obstacles = append(obstacles, Obstacle{
			Kind:    "ack_window_full",
			Summary: "This consumer has reached its limit of unacknowledged messages, so it delivers no new ones until one is acknowledged.",
			Advice:  "Check that the application acknowledges every message, or raise max_ack_pending.",
		})
	}

	const checkApplication = "Check that the application is running, and that it uses this stream and consumer."
	isPush := c.config.DeliverSubject != ""
	switch {
	case isPush && !r.IsPushBound:
		obstacles = append(obstacles, Obstacle{
			Kind: "nobody_subscribed", Summary: "No client is subscribed to " + c.config.DeliverSubject + ", where this consumer delivers.",
			Advice: checkApplication,
		})
	case !isPush && r.WaitingPulls == 0 && r.idleFor >= busyWorkerWindow:
		obstacles = append(obstacles, Obstacle{
			Kind: "nobody_pulling", Summary: "No client is pulling from this consumer at the moment.", Advice: checkApplication,
		})
	}
	return obstacles
}

// matchesNoStoredMessage reports whether the stream is known to have messages, of which none matches c's filters. That
// follows if c would have started with a stored message, but has neither delivered one nor has one pending.
func matchesNoStoredMessage(c *Consumer, info consumerInfo, stream jsapi.StreamState) bool {
	startsWithStored := slices.Contains([]string{"all", "last", "last_per_subject"}, c.config.DeliverPolicy)
	hadMessages := stream.Messages > 0 && stream.FirstTime.Before(info.reportedAt) // the stream is read after the consumer
	return startsWithStored && hadMessages && info.Delivered.Consumer == 0 && c.Pending == 0
}

// unmatchableFilters returns the filters that no message published to stream can match. It returns none for a stream
// that copies other streams or transforms subjects, because such a stream stores subjects that it doesn't list.
func unmatchableFilters(filters []string, stream jsapi.StreamConfig) []string {
	var settings struct {
		Transform *struct{} `json:"subject_transform"`
	}
	_ = json.Unmarshal(stream.Raw, &settings) // Raw has been decoded before
	if stream.Mirror != nil || len(stream.Sources) > 0 || settings.Transform != nil {
		return nil
	}

	return slices.DeleteFunc(slices.Clone(filters), func(filter string) bool {
		return wildcard.AnyMatches(stream.Subjects, filter, wildcard.Overlaps)
	})
}
