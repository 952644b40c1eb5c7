package jsapi

// AccountInfo is the response to INFO.
type AccountInfo struct {
	Memory   int64         `json:"memory"`           // with all replicas
	Disk     int64         `json:"storage"`          // with all replicas
	Reserved int64         `json:"reserved_storage"` // for one replica of each stream
	Streams  int64         `json:"streams"`
	Limits   AccountLimits `json:"limits"`
}

// AccountLimits are an account's JetStream limits. A negative value means unlimited.
type AccountLimits struct {
	Memory    int64 `json:"max_memory"`
	Disk      int64 `json:"max_storage"`
	Streams   int64 `json:"max_streams"`
	Consumers int64 `json:"max_consumers"`
}
