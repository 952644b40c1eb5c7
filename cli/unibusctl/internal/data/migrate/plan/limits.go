package plan

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/applimit"
)

const (
	megabyte = 1 << 20
	gigabyte = 1 << 30
	replicas = 3

	// These maximums keep the sums over all accounts valid in an inventory.
	maxAccountDisk   = 10_000 * gigabyte
	maxAccountMemory = 9 * gigabyte
	maxAccountCount  = 1_000_000

	// The limits that the nodes have without a nats.conf.
	defaultMaxPayload       = megabyte
	defaultMaxPending       = 64 * megabyte
	defaultMaxControlLine   = 4096
	defaultMaxConnections   = 10_000
	defaultMaxSubscriptions = 50_000
	defaultWriteDeadline    = 10 * time.Second
	defaultPingInterval     = 20 * time.Second
	defaultPingMax          = 2

	// plainPingInterval is the default ping_interval of nats-server. Its default ping_max is the same as that of the nodes.
	plainPingInterval = 2 * time.Minute
)

// planLimits gives an account limits that its real usage fits into. Without that usage it goes by the old limits.
func (p *planner) planLimits(a *Account) {
	old := a.old.Limits
	if len(p.Accounts) == 1 {
		old.Disk = cmp.Or(old.Disk, p.old.Server.Disk)
		old.Memory = cmp.Or(old.Memory, p.old.Server.Memory)
	}
	limits := applimit.ForNewAccount()
	switch {
	case len(a.streams) > 0:
		limits.Disk = max(limits.Disk, p.spaceFor(a, "file"))
		limits.Memory = max(applimit.Defaults().Memory, p.spaceFor(a, "memory"))
	case !a.old.HasJetStream && a.OldName != oldconf.GlobalAccount: // the global account may have it by the flag -js
		limits = bus.AppAccountLimits{Disk: 8 * megabyte, Memory: 8 * megabyte, Streams: 1, Consumers: 1}
	case a.Usage == nil:
		limits.Disk = cmp.Or(p.withReplicas(old.Disk, a.old.Limits.Disk), limits.Disk)
		limits.Memory = cmp.Or(p.withReplicas(old.Memory, a.old.Limits.Memory), limits.Memory)
	}
	consumers := 0
	for _, s := range a.streams {
		consumers = max(consumers, s.State.Consumers)
	}
	// All accounts together may have half of a server's connections.
	connections := min(applimit.Defaults().Connections, defaultMaxConnections/2/len(p.Accounts))
	connections = countFor(len(a.programs), 0, connections) // also for those that are not connected now
	a.Limits = bus.AppAccountLimits{
		Disk: min(limits.Disk, maxAccountDisk), Memory: min(limits.Memory, maxAccountMemory),
		Streams:     countFor(len(a.streams), old.Streams, limits.Streams),
		Consumers:   countFor(consumers, old.Consumers, limits.Consumers),
		Connections: countFor(len(a.connections), old.Connections, connections),
	}
	keepOptionalLimits(a)
	p.explainLimits(a, limits)
	p.explainLoweredLimits(a)
}

// keepOptionalLimits takes over the old limits that an account can also be without, as far as a row of the inventory can hold them.
func keepOptionalLimits(a *Account) {
	for _, limit := range applimit.All() {
		switch old := limit.Get(a.old.Limits); {
		case !limit.IsOptional():
		case limit.IsSize():
			limit.Set(&a.Limits, (min(old, maxAccountCount*megabyte)+megabyte-1)/megabyte*megabyte)
		default:
			limit.Set(&a.Limits, min(old, maxAccountCount))
		}
	}
}

// spaceFor returns the account's limit for one kind of storage. It is so large that streams without max_bytes can double and still
// leave a fifth of the limit free, so that no alert fires.
func (p *planner) spaceFor(a *Account, storage string) int64 {
	var size int64
	for _, s := range a.streams {
		switch {
		case s.Config.Storage != storage:
		case s.Config.MaxBytes > 0:
			size += min(s.Config.MaxBytes, maxAccountDisk)
		default:
			size += 2 * s.State.Bytes
		}
	}
	headroom := 4 * max(p.old.Server.MaxPayload, defaultMaxPayload)
	return roundSize(min(size, maxAccountDisk)*replicas*5/4 + min(headroom, gigabyte))
}

// withReplicas scales an old limit for streams with three replicas. own is the account's own old limit: if it is set and the old
// installation is a cluster, the limit counts all replicas already.
func (p *planner) withReplicas(limit, own int64) int64 {
	if p.old.Server.IsCluster && own != 0 {
		return roundSize(min(limit, maxAccountDisk))
	}
	return roundSize(min(limit, maxAccountDisk) * replicas)
}

// roundSize rounds up coarsely, so that a second plan has the same limits although the streams have grown a little.
func roundSize(size int64) int64 {
	unit := int64(32 * megabyte)
	if size > gigabyte {
		unit = gigabyte
	}
	return (size + unit - 1) / unit * unit
}

// countFor returns the old limit, or without one the usual limit or twice what is used.
func countFor(used, old, usual int) int {
	const unit = 10
	if old != 0 {
		return min(max(old, used), maxAccountCount)
	}
	return min(max(usual, (2*used+unit-1)/unit*unit), maxAccountCount)
}

// explainLimits says where an account's JetStream differs from before. wanted are its limits before they were capped.
func (p *planner) explainLimits(a *Account, wanted bus.AppAccountLimits) {
	at := []string{a.old.At}
	if wanted.Disk > a.Limits.Disk || wanted.Memory > a.Limits.Memory {
		p.addFinding(Finding{
			Kind: Note, At: at, Instead: "If the nodes have that much, raise them in accounts.env.",
			What: fmt.Sprintf("Account %s would need disk=%s memory=%s, and gets lower limits.",
				a.Name, applimit.FormatSize(wanted.Disk), applimit.FormatSize(wanted.Memory)),
		})
	}
	users := a.handles(func(program *Program) bool { return mayUse(program.Rights, true, "$JS.API.>") })
	if !a.old.HasJetStream && len(a.streams) == 0 && len(users) > 0 {
		p.addFinding(Finding{
			Kind: MoreRights, At: at, Who: users,
			What: "These programs had no JetStream, and in unibus every account has it. A stream can store any subject, " +
				"also one that its creator may not subscribe to.",
			Instead: "To prevent that, deny publishing to $JS.API.> in access.yaml.",
		})
	}
}

// planServerSettings raises each setting of the nodes that is lower than the old servers had it.
func (p *planner) planServerSettings() {
	old := p.old.Server
	raise := func(name string, value, usual int64, why string) {
		if value > usual {
			p.ServerSettings = append(p.ServerSettings, ServerSetting{name, fmt.Sprint(value), why})
		}
	}
	var connections, subscriptions int64
	for _, a := range p.Accounts {
		connections += int64(a.Limits.Connections)
		for _, c := range a.connections {
			subscriptions = max(subscriptions, int64(len(c.Subscriptions)))
		}
	}
	const asBefore = "as in the old configuration"
	raise("max_payload", old.MaxPayload, defaultMaxPayload, asBefore)
	raise("max_pending", max(old.MaxPending, old.MaxPayload), defaultMaxPending, asBefore)
	raise("max_control_line", old.MaxControlLine, defaultMaxControlLine, asBefore)
	raise("max_connections", 2*connections, defaultMaxConnections, "twice the connections of all accounts")
	raise("max_subscriptions", max(old.MaxSubscriptions, 2*subscriptions), defaultMaxSubscriptions, "the old limit, or twice the most in use")
	if old.WriteDeadline > defaultWriteDeadline {
		p.ServerSettings = append(p.ServerSettings, ServerSetting{"write_deadline", fmt.Sprintf("%q", old.WriteDeadline), asBefore})
	}
	if old.PingInterval != 0 || old.PingMax != 0 {
		silence := cmp.Or(old.PingInterval, plainPingInterval).Seconds() * float64(cmp.Or(old.PingMax, defaultPingMax))
		raise("ping_max", int64(math.Ceil(silence/defaultPingInterval.Seconds())), defaultPingMax, "programs may be silent as long as before")
	}
	p.explainLowerServerLimits()
	p.explainNewServerLimits(max(2*subscriptions, defaultMaxSubscriptions))
}

// explainLowerServerLimits names the limits that the old servers had below those of the nodes. The plan keeps the higher limits,
// because rooms and services need them.
func (p *planner) explainLowerServerLimits() {
	old := p.old.Server
	for _, limit := range []struct {
		name        string
		value, ours int64
	}{
		{"max_payload", old.MaxPayload, defaultMaxPayload},
		{"max_control_line", old.MaxControlLine, defaultMaxControlLine},
		{"max_subscriptions", old.MaxSubscriptions, defaultMaxSubscriptions},
	} {
		if limit.value != 0 && limit.value < limit.ours {
			p.addFinding(Finding{Kind: Note, What: fmt.Sprintf("%s was %d, and the nodes allow %d.", limit.name, limit.value, limit.ours)})
		}
	}
	if old.MaxConnections != 0 {
		p.addFinding(Finding{
			Kind: Note, What: fmt.Sprintf("max_connections was %d for each server. In unibus each account has its own limit.", old.MaxConnections),
			Instead: "Check connections in accounts.env.",
		})
	}
}
