package bus

// AppAccountLimits are the limits that the operator has given an application account. Each holds for the whole cluster.
type AppAccountLimits struct {
	Disk        int64 `json:"disk" doc:"Bytes in file-backed streams, counting every replica."`
	Memory      int64 `json:"memory" doc:"Bytes in memory-backed streams, counting every replica."`
	Streams     int   `json:"streams"`
	Consumers   int   `json:"consumers" doc:"The number of consumers per stream."`
	Connections int   `json:"connections"`
}
