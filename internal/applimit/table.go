package applimit

import (
	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
)

// All returns the limits in the order in which they are printed. Scripts depend on that order, so add new limits at the
// end.
//
// Never raise the defaults for disk and memory: an inventory that reserves just enough for its accounts would become
// invalid. The default streams times consumers must fit on the smallest node, even with three replicas per consumer
// (see BenchmarkFullAccount).
func All() []Limit {
	return []Limit{
		{
			Key:            "disk",
			Help:           "`SIZE` of its file streams, with all replicas",
			Default:        1 << 30,
			Block:          JetStreamBlock,
			Setting:        "max_file",
			Aliases:        []string{"max_store", "max_disk", "store", "disk"},
			Claim:          "disk_storage",
			TiersAddUp:     true,
			IsMeasured:     true,
			WhenExceeded:   "its file streams take no more messages",
			size:           func(l *bus.AppAccountLimits) *int64 { return &l.Disk },
			reservation:    func(r *bus.AppReservations) bus.AppReservation { return r.Disk },
			jetStreamValue: func(l jsapi.AccountLimits) int64 { return l.Disk },
		},
		{
			Key:            "memory",
			Help:           "`SIZE` of its memory streams, with all replicas",
			Default:        32 << 20,
			Block:          JetStreamBlock,
			Setting:        "max_mem",
			Aliases:        []string{"max_memory", "mem", "memory"},
			Claim:          "mem_storage",
			TiersAddUp:     true,
			IsMeasured:     true,
			WhenExceeded:   "its memory streams take no more messages",
			initial:        128 << 20,
			size:           func(l *bus.AppAccountLimits) *int64 { return &l.Memory },
			reservation:    func(r *bus.AppReservations) bus.AppReservation { return r.Memory },
			jetStreamValue: func(l jsapi.AccountLimits) int64 { return l.Memory },
		},
		{
			Key:            "streams",
			Help:           "`N` streams and buckets",
			Default:        20,
			Block:          JetStreamBlock,
			Setting:        "max_streams",
			Aliases:        []string{"streams"},
			Claim:          "streams",
			TiersAddUp:     true,
			IsMeasured:     true,
			WhenExceeded:   "it can add none",
			count:          func(l *bus.AppAccountLimits) *int { return &l.Streams },
			jetStreamValue: func(l jsapi.AccountLimits) int64 { return l.Streams },
		},
		{
			Key:            "consumers",
			Help:           "`N` consumers for each stream",
			Default:        250,
			Block:          JetStreamBlock,
			Setting:        "max_consumers",
			Aliases:        []string{"consumers"},
			Claim:          "consumer",
			IsMeasured:     true,
			WhenExceeded:   "that stream can get no more",
			label:          "consumers of one stream",
			count:          func(l *bus.AppAccountLimits) *int { return &l.Consumers },
			jetStreamValue: func(l jsapi.AccountLimits) int64 { return l.Consumers },
		},
		{
			Key:          "connections",
			Help:         "`N` connections",
			Default:      500,
			Block:        LimitsBlock,
			Setting:      "max_connections",
			Aliases:      []string{"max_conn"},
			Claim:        "conn",
			IsMeasured:   true,
			WhenExceeded: "new ones are refused, and some may be closed",
			count:        func(l *bus.AppAccountLimits) *int { return &l.Connections },
			backstop:     connectionBackstop,
		},
	}
}
