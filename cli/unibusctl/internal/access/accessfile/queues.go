package accessfile

import (
	"fmt"
	"strconv"

	"unibus.internal/bus"
)

// Queue is one work queue's entry in an access file. A missing setting has its default.
type Queue struct {
	Topics     []string `yaml:"topics,omitempty,flow" json:"topics,omitempty"`
	MaxDeliver string   `yaml:"max_deliver,omitempty" json:"max_deliver,omitempty"` // a number, or unlimited
	AckWait    string   `yaml:"ack_wait,omitempty" json:"ack_wait,omitempty"`
	MaxPending *int     `yaml:"max_pending,omitempty" json:"max_pending,omitempty"`
	From       string   `yaml:"from,omitempty" json:"from,omitempty"` // start or now; applies only when the queue is created
}

const unlimited = "unlimited"

// Settings validates a queue's entry in the file, and returns its settings with the defaults filled in. name is the
// queue's name.
func (q Queue) Settings(name string) (bus.QueueSettings, error) {
	s := bus.DefaultQueueSettings(name)
	if q.Topics != nil {
		s.Topics = q.Topics
	}
	if q.MaxPending != nil {
		s.MaxAckPending = *q.MaxPending
	}

	switch q.MaxDeliver {
	case "": // keep the default
	case unlimited, "-1":
		s.MaxDeliver = -1
	default:
		n, err := parseCount(q.MaxDeliver)
		if err != nil {
			return s, fmt.Errorf("max_deliver: %w", err)
		}
		s.MaxDeliver = int(n)
	}

	if q.AckWait != "" {
		d, err := bus.ParseDuration(q.AckWait)
		if err != nil {
			return s, fmt.Errorf("ack_wait: %w", err)
		}
		s.AckWaitMillis = d.Milliseconds()
	}

	if q.From != "" && q.From != "start" && q.From != "now" {
		return s, fmt.Errorf("`from` must be start or now, not %.40q", q.From)
	}
	return s, s.Validate(name)
}

// FormatMaxDeliver returns a queue's limit of deliveries as an access file writes it.
func FormatMaxDeliver(n int) string {
	if n < 0 {
		return unlimited
	}
	return strconv.Itoa(n)
}
