package plan

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/account/applimit"
)

const (
	megabyte        = 1 << 20
	gigabyte        = 1 << 30
	clusterReplicas = 3

	// These maximums keep the sums over all accounts valid in an inventory.
	maxStorageLimit  = 10_000 * gigabyte
	maxAccountMemory = 9 * gigabyte
	maxAccountCount  = applimit.MaxCount

	// The unibus nodes' default limits, which a nats.conf can override.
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

// planLimits chooses the account's limits in unibus, stores them in a.Limits, and reports how they differ from the old
// ones. Storage is sized to fit the account's streams if those are known, and otherwise follows the old limits.
func (p *planner) planLimits(a *Account) {
	// Find the limits that were in effect. If this was the only account and had no storage limits, the servers'
	// applied.
	oldEffective := a.old.Limits
	if len(p.Accounts) == 1 {
		oldEffective.Disk = cmp.Or(oldEffective.Disk, p.old.Server.Disk)
		oldEffective.Memory = cmp.Or(oldEffective.Memory, p.old.Server.Memory)
	}

	// base starts as the defaults for a new account. Adjust its storage limits.
	base := applimit.ForNewAccount()
	switch {
	case len(a.streams) > 0: // the streams are known
		base.Disk = max(base.Disk, p.storageLimit(a, "file"))
		base.Memory = max(applimit.Defaults().Memory, p.storageLimit(a, "memory"))
	case !a.old.HasJetStream && a.OldName != oldconf.GlobalAccount: // the global account may have JetStream through the -js flag
		// The account has no JetStream, so give it minimal limits.
		base = bus.AppAccountLimits{Disk: 8 * megabyte, Memory: 8 * megabyte, Streams: 1, Consumers: 1}
	case a.Usage == nil: // the streams weren't read
		// Convert the old limits, and keep the defaults where there were none. The second argument tells whether the
		// limit was the account's own. In a cluster, such a limit already counts all replicas, and any other is
		// tripled.
		base.Disk = cmp.Or(p.toThreeReplicaSize(oldEffective.Disk, a.old.Limits.Disk), base.Disk)
		base.Memory = cmp.Or(p.toThreeReplicaSize(oldEffective.Memory, a.old.Limits.Memory), base.Memory)
	}

	// The consumer limit applies to each stream. The server rejects a stream whose max_consumers exceeds it.
	maxConsumers, highestSetting := 0, 0
	for _, s := range a.streams {
		maxConsumers = max(maxConsumers, s.State.Consumers)
		if !applimit.FitsNoAccount(s.Config.MaxConsumers) { // otherwise the copy drops the setting
			highestSetting = max(highestSetting, s.Config.MaxConsumers)
		}
	}

	// All accounts together may have half of a server's connections. Raise the account's share to at least twice its
	// number of applications, to allow for those that aren't connected at the moment.
	defaultConnections := min(applimit.Defaults().Connections, defaultMaxConnections/2/len(p.Accounts))
	defaultConnections = chooseCountLimit(len(a.programs), 0 /* no old limit */, defaultConnections)

	// chooseCountLimit(inUse, oldLimit, default) keeps an old limit, raised to the number in use if necessary. Without
	// one, it takes the default or twice the number in use, whichever is higher.
	a.Limits = bus.AppAccountLimits{
		Disk: min(base.Disk, maxStorageLimit), Memory: min(base.Memory, maxAccountMemory),
		Streams:     chooseCountLimit(len(a.streams), oldEffective.Streams, base.Streams),
		Consumers:   max(chooseCountLimit(maxConsumers, oldEffective.Consumers, base.Consumers), highestSetting),
		Connections: chooseCountLimit(len(a.connections), oldEffective.Connections, defaultConnections),
	}
	keepOptionalLimits(a)
	p.reportJetStreamLimits(a, base)
	p.reportLoweredLimits(a)
}

// keepOptionalLimits copies the old account's optional limits, which have no default in unibus, into a.Limits. It caps
// them, and rounds sizes up to whole megabytes, so that they fit a row of the inventory.
func keepOptionalLimits(a *Account) {
	for _, limit := range applimit.All() {
		switch old := limit.Get(a.old.Limits); {
		case !limit.IsOptional(): // planLimits sets the others
		case limit.IsSize():
			limit.Set(&a.Limits, (min(old, maxAccountCount*megabyte)+megabyte-1)/megabyte*megabyte) // cap it, and round it up to a megabyte
		default:
			limit.Set(&a.Limits, min(old, maxAccountCount))
		}
	}
}

// storageLimit returns the account's limit for one type of storage, "file" or "memory". The limit lets each stream grow
// to its max_bytes, or else to twice its present size, on all three replicas. A fifth of the limit is then still free,
// so that no alert fires.
//
// For example, a 2 GB stream without max_bytes may grow to 4 GB, which is 12 GB on three replicas. The limit is 12 *
// 5/4 = 15 GB, plus a little headroom, rounded up.
func (p *planner) storageLimit(a *Account, storage string) int64 {
	var oneReplicaSize int64
	for _, s := range a.streams {
		switch {
		case s.Config.Storage != storage: // counts toward the other limit
		case s.Config.MaxBytes > 0:
			oneReplicaSize += min(s.Config.MaxBytes, maxStorageLimit)
		default:
			oneReplicaSize += 2 * int64(s.State.Bytes)
		}
	}

	// A full stream needs room for a few more messages before it can discard old ones. Allow for four, but at most a
	// gigabyte.
	headroom := 4 * max(p.old.Server.MaxPayload, defaultMaxPayload)
	return roundSize(min(oneReplicaSize, maxStorageLimit)*clusterReplicas*5/4 + min(headroom, gigabyte))
}

// toThreeReplicaSize scales an old storage limit for streams with three replicas. limit comes from either the account or
// the server, and accountLimit is the account's own, or 0. In a cluster, an account's limit already counts all
// replicas.
func (p *planner) toThreeReplicaSize(limit, accountLimit int64) int64 {
	if p.old.Server.IsCluster && accountLimit != 0 {
		return roundSize(min(limit, maxStorageLimit))
	}
	return roundSize(min(limit, maxStorageLimit) * clusterReplicas)
}

// roundSize rounds size up coarsely, so that planning again gives the same limits even if the streams have grown a
// little.
func roundSize(size int64) int64 {
	unit := int64(32 * megabyte)
	if size > gigabyte {
		unit = gigabyte
	}
	return (size + unit - 1) / unit * unit
}

// chooseCountLimit returns the new limit for a count, such as the number of streams. It keeps oldLimit if that is set and
// large enough. Without an old limit, it returns defaultLimit or twice the number in use, whichever is higher.
func chooseCountLimit(used, oldLimit, defaultLimit int) int {
	const unit = 10 // round up to a multiple of this
	if oldLimit != 0 {
		return min(max(oldLimit, used), maxAccountCount)
	}
	return min(max(defaultLimit, (2*used+unit-1)/unit*unit), maxAccountCount)
}

// reportJetStreamLimits adds findings if the account gets less storage than it needs, or if its applications gain
// access to JetStream. wanted holds the account's limits before they were capped.
func (p *planner) reportJetStreamLimits(a *Account, wanted bus.AppAccountLimits) {
	at := []string{a.old.At}
	if wanted.Disk > a.Limits.Disk || wanted.Memory > a.Limits.Memory {
		p.addFinding(Finding{
			Kind: Note, At: at, Instead: "If the nodes have that much, raise them in accounts.env.",
			What: fmt.Sprintf("Account %s would need disk=%s memory=%s, and gets lower limits.",
				a.Name, applimit.FormatSize(wanted.Disk), applimit.FormatSize(wanted.Memory)),
		})
	}

	users := a.usernamesWhere(func(program *Program) bool { return mayPublish(program.Rights, "$JS.API.>") })
	if !a.old.HasJetStream && len(a.streams) == 0 && len(users) > 0 {
		p.addFinding(Finding{
			Kind: MoreRights, At: at, Who: users,
			What: "These programs had no JetStream, and in unibus every account has it. A stream can store any subject, " +
				"also one that its creator may not subscribe to.",
			Instead: "To prevent that, deny publishing to $JS.API.> in access.yaml.",
		})
	}
}

// planServerSettings fills in p.ServerSettings with the nats.conf settings that must be raised above unibus's defaults
// to match the old servers. It also reports the server limits that will differ.
func (p *planner) planServerSettings() {
	old := p.old.Server
	raise := func(name string, value, defaultValue int64, why string) {
		if value > defaultValue {
			p.ServerSettings = append(p.ServerSettings, ServerSetting{name, fmt.Sprint(value), why})
		}
	}

	var totalConnections, maxSubscriptions int64
	for _, a := range p.Accounts {
		totalConnections += int64(a.Limits.Connections)
		for _, c := range a.connections {
			maxSubscriptions = max(maxSubscriptions, int64(len(c.Subscriptions)))
		}
	}

	const asBefore = "as in the old configuration"
	raise("max_payload", old.MaxPayload, defaultMaxPayload, asBefore)
	raise("max_pending", max(old.MaxPending, old.MaxPayload), defaultMaxPending, asBefore)
	raise("max_control_line", old.MaxControlLine, defaultMaxControlLine, asBefore)
	raise("max_connections", 2*totalConnections, defaultMaxConnections, "twice the connections of all accounts")
	raise("max_subscriptions", max(old.MaxSubscriptions, 2*maxSubscriptions), defaultMaxSubscriptions, "the old limit, or twice the most in use")
	if old.WriteDeadline > defaultWriteDeadline {
		p.ServerSettings = append(p.ServerSettings, ServerSetting{"write_deadline", fmt.Sprintf("%q", old.WriteDeadline), asBefore})
	}

	// Keep the nodes' ping interval, and raise ping_max until a client can stay silent for as long as before.
	if old.PingInterval != 0 || old.PingMax != 0 {
		silentSeconds := cmp.Or(old.PingInterval, plainPingInterval).Seconds() * float64(cmp.Or(old.PingMax, defaultPingMax))
		raise("ping_max", int64(math.Ceil(silentSeconds/defaultPingInterval.Seconds())), defaultPingMax, "programs may be silent as long as before")
	}

	p.reportRelaxedServerLimits()
	p.reportNewServerLimits(max(2*maxSubscriptions, defaultMaxSubscriptions))
}

// reportRelaxedServerLimits adds a note for each limit that was stricter on the old servers than it is on the unibus
// nodes. The plan keeps the higher limits, because unibus's rooms and services need them.
func (p *planner) reportRelaxedServerLimits() {
	old := p.old.Server
	for _, limit := range []struct {
		name        string
		value, ours int64
	}{
		{"max_payload", old.MaxPayload, defaultMaxPayload},
		{"max_control_line", old.MaxControlLine, defaultMaxControlLine},
		{"max_subscriptions", old.MaxSubscriptions, defaultMaxSubscriptions},
	} {
		if limit.value != 0 && limit.value < limit.ours { // 0 means that it wasn't set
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
