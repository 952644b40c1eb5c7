package applimit

import (
	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// All returns the table of the limits that an application account can have. The less obvious fields are:
//   - Default applies if the inventory doesn't set the limit. newAccountValue, if set, is used instead for a newly
//     created account.
//   - Block and Setting say where the limit goes in nats-server's configuration. Aliases are other names that the
//     server accepts.
//   - The JWT fields say how to read the limit from a NATS account JWT: its name there, and whether the JWT's JetStream
//     tiers add up.
//   - WhenExceeded tells the operator what happens if the limit is lowered below the account's usage.
//   - raiseForServer gives nats-server a higher value, for a limit that unibus enforces itself.
//
// When you change the table:
//   - Add new limits at the end, because scripts depend on the order in which they are printed.
//   - Never raise the defaults for disk and memory. An inventory that reserves just enough for its accounts would
//     become invalid.
//   - The smallest node must cope with an account at its defaults: 20 streams with 250 consumers each, even at three
//     replicas per consumer. BenchmarkFullAccount measures that.
func All() []Limit {
	return []Limit{
		{
			Key:             "disk",
			Help:            "`SIZE` of its file streams, with all replicas",
			Default:         1 << 30,
			Block:           JetStreamBlock,
			Setting:         "max_file",
			Aliases:         []string{"max_store", "max_disk", "store", "disk"},
			JWTClaim:        "disk_storage",
			SumsJWTTiers:    true,
			IsUsageMeasured: true,
			WhenExceeded:    "its file streams take no more messages",
			size:            func(l *bus.AppAccountLimits) *int64 { return &l.Disk },
			reservation:     func(r *bus.AppReservations) bus.AppReservation { return r.Disk },
			jetStreamValue:  func(l jsapi.AccountLimits) int64 { return l.Disk },
		},
		{
			Key:             "memory",
			Help:            "`SIZE` of its memory streams, with all replicas",
			Default:         32 << 20,
			Block:           JetStreamBlock,
			Setting:         "max_mem",
			Aliases:         []string{"max_memory", "mem", "memory"},
			JWTClaim:        "mem_storage",
			SumsJWTTiers:    true,
			IsUsageMeasured: true,
			WhenExceeded:    "its memory streams take no more messages",
			newAccountValue: 128 << 20,
			size:            func(l *bus.AppAccountLimits) *int64 { return &l.Memory },
			reservation:     func(r *bus.AppReservations) bus.AppReservation { return r.Memory },
			jetStreamValue:  func(l jsapi.AccountLimits) int64 { return l.Memory },
		},
		{
			Key:             "streams",
			Help:            "`N` streams and buckets",
			Default:         20,
			Block:           JetStreamBlock,
			Setting:         "max_streams",
			Aliases:         []string{"streams"},
			JWTClaim:        "streams",
			SumsJWTTiers:    true,
			IsUsageMeasured: true,
			WhenExceeded:    "it can add none",
			count:           func(l *bus.AppAccountLimits) *int { return &l.Streams },
			jetStreamValue:  func(l jsapi.AccountLimits) int64 { return l.Streams },
		},
		{
			Key:             "consumers",
			Help:            "`N` consumers for each stream",
			Default:         250,
			Block:           JetStreamBlock,
			Setting:         "max_consumers",
			Aliases:         []string{"consumers"},
			JWTClaim:        "consumer",
			IsUsageMeasured: true,
			WhenExceeded:    "that stream can get no more",
			label:           "consumers of one stream",
			count:           func(l *bus.AppAccountLimits) *int { return &l.Consumers },
			jetStreamValue:  func(l jsapi.AccountLimits) int64 { return l.Consumers },
		},
		{
			Key:             "connections",
			Help:            "`N` connections",
			Default:         500,
			Block:           LimitsBlock,
			Setting:         "max_connections",
			Aliases:         []string{"max_conn"},
			JWTClaim:        "conn",
			IsUsageMeasured: true,
			WhenExceeded:    "new ones are refused, and some may be closed",
			count:           func(l *bus.AppAccountLimits) *int { return &l.Connections },
			raiseForServer:  connectionBackstop,
		},
	}
}
