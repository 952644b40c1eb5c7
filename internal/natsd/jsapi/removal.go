package jsapi

import "time"

// Removal has the settings of a stream that decide which messages the server may remove on its own.
//
// The store check keeps these settings on disk, and treats any difference as a change of the stream, which may have removed
// messages. So the first check after an upgrade that adds a field here could overlook lost messages.
type Removal struct {
	MaxAge        time.Duration `json:"max_age"`
	MaxBytes      int64         `json:"max_bytes"`
	MaxMsgs       int64         `json:"max_msgs"`
	MaxPerSubject int64         `json:"max_msgs_per_subject"`
	Discard       string        `json:"discard"`
	Retention     string        `json:"retention"`
	AllowRollup   bool          `json:"allow_rollup_hdrs"`
	AllowTTL      bool          `json:"allow_msg_ttl"`
}
