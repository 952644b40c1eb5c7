package jsapi

import "time"

// Removal has the settings of a stream that decide which messages the server may remove on its own.
//
// The store check keeps them on disk, and takes any difference for a change of the stream. So after an upgrade, a new field
// would make it overlook missing messages once.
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
