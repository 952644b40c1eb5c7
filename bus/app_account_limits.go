package bus

// AppAccountLimits are the limits that the operator has given an application account. Each holds for the whole cluster.
type AppAccountLimits struct {
	Disk        int64 `json:"disk"`   // bytes in file streams; every replica counts
	Memory      int64 `json:"memory"` // bytes in memory streams; every replica counts
	Streams     int   `json:"streams"`
	Consumers   int   `json:"consumers"` // of each stream: nats-server has no limit for a whole account
	Connections int   `json:"connections"`
}
