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
	megabyte        = 1 << 20
	gigabyte        = 1 << 30
	clusterReplicas = 3

	// These maximums keep the sums over all accounts valid in an inventory.
	maxAccountDisk   = 10_000 * gigabyte
	maxAccountMemory = 9 * gigabyte
	maxAccountCount  = 1_000_000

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

// planLimits sets the account's limits in unibus, and reports how they differ from the old ones. The limits are sized
// to fit the account's real usage if that is known, and otherwise follow the old limits.
func (p *planner) planLimits(a *Account) {
	old := a.old.Limits
	if len(p.Accounts) == 1 { // the only account could use all of the servers' storage
		old.Disk = cmp.Or(old.Disk, p.old.Server.Disk)
		old.Memory = cmp.Or(old.Memory, p.old.Server.Memory)
	}

	// Choose the storage limits.
	limits := applimit.ForNewAccount()
	switch {
	case len(a.streams) > 0:
		limits.Disk = max(limits.Disk, p.storageLimit(a, "file"))
		limits.Memory = max(applimit.Defaults().Memory, p.storageLimit(a, "memory"))
	case !a.old.HasJetStream && a.OldName != oldconf.GlobalAccount: // the global account may have JetStream through the -js flag
		// The account has no JetStream, so give it minimal limits.
		limits = bus.AppAccountLimits{Disk: 8 * megabyte, Memory: 8 * megabyte, Streams: 1, Consumers: 1}
	case a.Usage == nil: // the streams weren't read
		// The old limit is scaled for three replicas. If there was none, keep the default.
		limits.Disk = cmp.Or(p.scaleForReplicas(old.Disk, a.old.Limits.Disk), limits.Disk)
		limits.Memory = cmp.Or(p.scaleForReplicas(old.Memory, a.old.Limits.Memory), limits.Memory)
	}

	// The consumer limit applies to each stream.
	maxConsumers := 0
	for _, s := range a.streams {
		maxConsumers = max(maxConsumers, s.State.Consumers)
	}
	// Choose the default number of connections. All accounts together may have half of a server's.
	connections := min(applimit.Defaults().Connections, defaultMaxConnections/2/len(p.Accounts))
	connections = countLimit(len(a.programs), 0, connections) // allow for applications that aren't connected at the moment

	// countLimit takes the number in use, the old limit, and the default.
	a.Limits = bus.AppAccountLimits{
		Disk: min(limits.Disk, maxAccountDisk), Memory: min(limits.Memory, maxAccountMemory),
		Streams:     countLimit(len(a.streams), old.Streams, limits.Streams),
		Consumers:   countLimit(maxConsumers, old.Consumers, limits.Consumers),
		Connections: countLimit(len(a.connections), old.Connections, connections),
	}
	keepOptionalLimits(a)
	p.reportJetStreamLimits(a, limits)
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

// storageLimit returns the account's limit for one type of storage, "file" or "memory", counting all replicas. Streams
// without max_bytes can double in size and still leave a fifth of the limit free, so that no alert fires.
func (p *planner) storageLimit(a *Account, storage string) int64 {
	var size int64
	for _, s := range a.streams {
		switch {
		case s.Config.Storage != storage: // counts toward the other limit
		case s.Config.MaxBytes > 0:
			size += min(s.Config.MaxBytes, maxAccountDisk)
		default:
			size += 2 * s.State.Bytes
		}
	}

	// A full stream needs room for a few more messages before it can discard old ones.
	headroom := 4 * max(p.old.Server.MaxPayload, defaultMaxPayload)
	return roundSize(min(size, maxAccountDisk)*clusterReplicas*5/4 + min(headroom, gigabyte)) // dividing by 4/5 leaves a fifth free
}

// scaleForReplicas scales an old storage limit for streams with three replicas. limit comes from either the account or
// the server, and accountLimit is the account's own, or 0. In a cluster, an account's limit already counts all
// replicas.
func (p *planner) scaleForReplicas(limit, accountLimit int64) int64 {
	if p.old.Server.IsCluster && accountLimit != 0 {
		return roundSize(min(limit, maxAccountDisk))
	}
	return roundSize(min(limit, maxAccountDisk) * clusterReplicas)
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

// countLimit returns the new limit for a count, such as the number of streams. It keeps oldLimit if that is set and
// large enough. Without an old limit, it returns defaultLimit or twice the number in use, whichever is higher.
func countLimit(used, oldLimit, defaultLimit int) int {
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

	users := a.handles(func(program *Program) bool { return mayUse(program.Rights, true /* publish */, "$JS.API.>") })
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
