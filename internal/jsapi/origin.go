package jsapi

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"
)

// Selection names the origin of a mirror or source, and the messages that are taken from it.
type Selection struct {
	Name       string      `json:"name"`
	Filter     string      `json:"filter_subject,omitempty"`
	Transforms []Transform `json:"subject_transforms,omitempty"`
	External   *External   `json:"external,omitempty"` // nil if it is in the same account
}

func (s Selection) firstTransformed() string {
	if len(s.Transforms) == 0 {
		return ""
	}
	return s.Transforms[0].From
}

// Describe tells a source from the others of its stream that have the same origin.
func (s Selection) Describe() string {
	if filter := cmp.Or(s.Filter, s.firstTransformed()); filter != "" {
		return s.Name + " (" + filter + ")"
	}
	return s.Name
}

// Transform maps subjects.
type Transform struct {
	From string `json:"src"`
	To   string `json:"dest"`
}

// External is the way to another account or domain.
type External struct {
	APIPrefix string `json:"api"`
}

// Origin is the setting for a mirror or a source.
type Origin struct {
	Selection
	Consumer *struct {
		Name string `json:"name"`
	} `json:"consumer"` // set if a durable consumer of the origin has the position
	StartSeq  uint64     `json:"opt_start_seq"`
	StartTime *time.Time `json:"opt_start_time"`

	// Raw is the setting as the server has written it.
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

// OriginInfo is what a stream says about one of its origins.
type OriginInfo struct {
	OriginPosition
	Lag     uint64        `json:"lag"`
	Silence time.Duration `json:"active"` // negative if it has never answered
	Error   *Error        `json:"error"`
}

// NextOf returns the sequence from which a stream can read a source of its account again without skipping a message. It is 0 if the
// stream has told no position beyond the source's own start.
func (s StreamInfo) NextOf(o Origin) (next uint64) {
	for _, source := range s.Sources {
		if source.External == nil && source.Describe() == o.Describe() && (next == 0 || source.Seq < next) {
			next = source.Seq + 1
		}
	}
	if next <= max(o.StartSeq, 1) {
		return 0
	}
	return next
}
