package jsapi

import (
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
