package bus

// AppAccountLimits are the limits that the operator has given an application account. Each holds for the whole cluster.
type AppAccountLimits struct {
	Disk        int64 `json:"disk" doc:"The limit on, or current usage of, file-backed stream storage, in bytes, counting every replica."`
	Memory      int64 `json:"memory" doc:"The limit on, or current usage of, memory-backed stream storage, in bytes, counting every replica."`
	Streams     int   `json:"streams"`
	Consumers   int   `json:"consumers" doc:"The limit on consumers per stream or, when reporting usage, the count on the stream that has the most."`
	Connections int   `json:"connections"`
}
