package jsapi

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"
)

// Selection identifies the stream that a mirror or source reads (its origin), and which messages are taken from it.
type Selection struct {
	Name       string      `json:"name"`
	Filter     string      `json:"filter_subject,omitempty"`
	Transforms []Transform `json:"subject_transforms,omitempty"`
	External   *External   `json:"external,omitempty"` // nil if it is in the same account
}

func (s Selection) firstTransformSubject() string {
	if len(s.Transforms) == 0 {
		return ""
	}
	return s.Transforms[0].From
}

// Describe returns the origin's name and subject filter, which distinguish a stream's sources that have the same
// origin.
func (s Selection) Describe() string {
	if filter := cmp.Or(s.Filter, s.firstTransformSubject()); filter != "" {
		return s.Name + " (" + filter + ")"
	}
	return s.Name
}

// Transform maps subjects.
type Transform struct {
	From string `json:"src"`
	To   string `json:"dest"`
}

// External specifies how to reach a stream in another account or domain.
type External struct {
	APIPrefix string `json:"api"`
}

// Origin is the configuration of a mirror or a source.
type Origin struct {
	Selection
	Consumer *struct {
		Name string `json:"name"`
	} `json:"consumer"` // set if a durable consumer on the origin keeps the position
	StartSeq  uint64     `json:"opt_start_seq"`
	StartTime *time.Time `json:"opt_start_time"`

	// Raw is the configuration exactly as the server sent it.
	Raw json.RawMessage `json:"-"`
}

// UnmarshalJSON also fills Raw.
func (o *Origin) UnmarshalJSON(data []byte) error {
	type plain Origin
	*o = Origin{Raw: slices.Clone(data)}
	return json.Unmarshal(data, (*plain)(o))
}

// OriginPosition is how far a stream has read a source.
type OriginPosition struct {
	Selection
	Seq uint64 `json:"seq"` // 0 if it has stored nothing from there, or its server is older than 2.15
}

// OriginInfo is a stream's report about one of the streams that it mirrors or sources.
type OriginInfo struct {
	OriginPosition
	Lag     uint64        `json:"lag"`
	Silence time.Duration `json:"active"` // negative if it has never answered
	Error   *Error        `json:"error"`
}

// NextOf returns the sequence number in the source stream o from which stream s would continue copying. For example, if
// s has copied o up to 41, it returns 42. It returns 0 if s hasn't got beyond the start that is configured in o.
// Sources in other accounts (External) are ignored.
func (s StreamInfo) NextOf(o Origin) (next uint64) {
	// Find o among the reported sources, by name and subject filter (Describe). source.Seq is the last sequence copied.
	// If several match, take the lowest, so that no message is skipped. next is 0 until the first match.
	for _, source := range s.Sources {
		if source.External == nil && source.Describe() == o.Describe() && (next == 0 || source.Seq < next) {
			next = source.Seq + 1
		}
	}

	// Without a configured start (StartSeq 0), copying starts at 1.
	if next <= max(o.StartSeq, 1) {
		return 0
	}
	return next
}
