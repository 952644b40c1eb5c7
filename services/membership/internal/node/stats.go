package node

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/loadedconf"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/rooms/traffic"
	"unibus.internal/services/membership/internal/watch/expiry"
)

const (
	minutesPerHour = 60 // length of the message rate history
	// lowSpaceRatio is the fraction of free disk space below which the node warns.
	lowSpaceRatio = 0.1
)

// nodeStats holds the measurements that a node publishes every ten seconds. They supply the fields of bus.ClusterNode
// that are slow to collect or that grow with the number of rooms.
type nodeStats struct {
	Node         string                `json:"node"`
	Warnings     []bus.NodeFault       `json:"warnings"`
	Server       string                `json:"server"`
	ServerID     string                `json:"server_id,omitempty"` // changes with each start of the server
	Store        string                `json:"store"`               // directory of its streams
	MetaLeader   bool                  `json:"meta_leader"`
	Servers      int                   `json:"servers"` // number of servers in the cluster, including dead ones
	LeaderCount  int                   `json:"leads"`
	Replicas     replica.Report        `json:"replicas"`
	Space        bus.NodeSpace         `json:"space"`
	Memory       bus.NodeMemory        `json:"memory"`
	Streams      []bus.NodeStream      `json:"streams"`
	Certificates []bus.NodeCertificate `json:"certificates"`
	Messages     []int64               `json:"messages"`
	Rates        *bus.NodeRates        `json:"rates,omitempty"`
	Flow         *traffic.Flow         `json:"flow,omitempty"` // nil if the node has not measured

	RecordCounts []replica.Report          `json:"records,omitempty"` // the newest counts of the records in its users bucket
	Damage       []storecheck.DamageNotice `json:"damage,omitempty"`
	CatchingUp   bool                      `json:"catches_up,omitempty"` // its server copies a stream from another one
	IsRepairing  bool                      `json:"repairing,omitempty"`  // collected during a resync, so it may include that resync's warnings
	Idle         []string                  `json:"idle,omitempty"`       // see statsCollector.idleReplicas

	SingleReplicas     []string `json:"single_replicas,omitempty"` // see bus.ClusterNode
	SingleReplicaCount int      `json:"single_replica_count,omitempty"`

	Reservations accountReservations `json:"reservations"` // nil if the node has not measured

	Config loadedconf.Config `json:"config,omitzero"`  // zero if the node has not measured
	Notice *bus.NodeFault    `json:"notice,omitempty"` // see bus.ClusterNode

	Notices []bus.NodeFault `json:"notices,omitempty"` // see bus.ClusterNode

	// Advisories are separate from Warnings, because they must not raise an alert or change an exit code.
	Advisories []bus.NodeFault `json:"advisories,omitempty"`
}

// statsCollector collects the stats of the local nats-server.
type statsCollector struct {
	node          string
	monitor       *sys.Monitor
	meter         *traffic.Meter
	apiCertExpiry func() time.Time // when the certificate of the API expires
	isArchived    func(stream string) bool

	varz         sys.Varz // read at sampledAt, at most a minute ago
	lastReceived int64    // number of received messages at sampledAt
	sampledAt    time.Time
	perMinute    []int64 // number of messages in each minute, oldest first

	config      loadedconf.Reader
	progress    stallDetector
	faults      []sys.StoreFault     // of account BUS, at the last measurement
	faultySince map[string]time.Time // since when the server has reported each stream of account BUS as unhealthy
	idleSince   map[string]time.Time // by stream: since when the local replica has failed, or has known no leader
}

// collect gathers the local server's statistics and warnings, apart from those for application accounts. It fails only
// if the server's basic state can't be read. Other errors just leave parts of the result empty.
func (c *statsCollector) collect(ctx context.Context, now time.Time) (stats nodeStats, err error) {
	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()

	// Once a minute, read the server's general state (varz) and sample its message rate. recordMessageRate also sets
	// c.sampledAt.
	if c.sampledAt.IsZero() || now.Sub(c.sampledAt) >= time.Minute {
		c.varz, err = c.monitor.Varz(ctx)
		if err != nil {
			return stats, err
		}
		c.recordMessageRate(now, c.meter.Total())
	}

	jsz, err := c.monitor.JszStreams(ctx)
	if err != nil {
		return stats, err
	}

	stats = c.describeServer(&jsz)
	free, diskSize := diskSpace(jsz.Config.Directory)
	stats.Space.Free = free
	stats.Warnings = resourceWarnings(c.node, stats, diskSize, now)

	// On error, skip the faults, because the health check reports an unresponsive server.
	if faults, err := c.monitor.StoreFaults(ctx, sys.UserAccount); err == nil {
		c.faults = faults
		c.addFaults(&stats, now)
	}
	stats.Idle = c.idleReplicas(&jsz, c.faults, now)
	if measured, err := c.meter.Measure(ctx, roomStreams(&jsz, c.varz.Name), now); err == nil { // the other stats are useful without rates
		stats.Rates = measured.Rates
		stats.Flow = &measured.Flow // the number of messages that passed through this server
	}
	stats.Config = c.config.Read(ctx, c.monitor, now)
	return stats, nil
}

// describeServer returns the part of the stats that the server reports directly, in c.varz and jsz.
func (c *statsCollector) describeServer(jsz *sys.Jsz) nodeStats {
	varz := &c.varz
	stats := nodeStats{
		Node: c.node, Server: varz.Version, Store: jsz.Config.Directory, Replicas: jsz.Replicas(),
		MetaLeader:   jsz.Meta != nil && jsz.Meta.Leader == varz.Name,
		Space:        bus.NodeSpace{Reserved: jsz.ReservedStorage, Limit: uint64(max(0, jsz.Config.MaxStorage))},
		Memory:       bus.NodeMemory{Used: varz.Mem, Limit: varz.MemLimit},
		Certificates: []bus.NodeCertificate{{Role: "api", NotAfter: c.apiCertExpiry().UTC()}},
		Messages:     append([]int64{}, c.perMinute...), // the messages per minute, for the last hour
	}
	if jsz.Meta != nil {
		stats.Servers = jsz.Meta.Size // the size of the cluster, including servers that are down
	}

	for role, notAfter := range map[string]time.Time{"server": varz.CertNotAfter, "route": varz.Cluster.CertNotAfter} {
		if !notAfter.IsZero() {
			stats.Certificates = append(stats.Certificates, bus.NodeCertificate{Role: role, NotAfter: notAfter.UTC()})
		}
	}

	for _, account := range jsz.Accounts {
		stats.Space.Used += account.LocalStorage()
	}
	stats.LeaderCount, stats.Streams = c.ledStreams(jsz)
	return stats
}

// addFaults adds to stats what c.faults says about the room and file streams: warnings for the lasting faults, and
// which replicas are behind.
func (c *statsCollector) addFaults(stats *nodeStats, now time.Time) {
	stats.CatchingUp = slices.ContainsFunc(c.faults, func(f sys.StoreFault) bool { return f.Kind == sys.FaultCopying })

	// The server says "copying" even if no messages arrive. markStalled changes such a fault to "behind".
	faults := c.progress.markStalled(c.faults, func(name string) uint64 { return stats.Replicas[name].LastSeq })
	stats.Warnings = append(stats.Warnings, c.persistentFaults(faults, now)...)
	markBehind(stats.Replicas, c.faults)
}

// ledStreams returns how many streams the local server leads, and the fullest of those that have a size limit, fullest
// first. Archived rooms aren't listed, because they always look full.
func (c *statsCollector) ledStreams(jsz *sys.Jsz) (count int, fullest []bus.NodeStream) {
	for _, account := range jsz.Accounts {
		for _, s := range account.Streams {
			if s.Cluster.Leader != c.varz.Name {
				continue
			}
			count++
			if s.Config.MaxBytes > 0 && !c.isArchived(s.Name) {
				fullest = append(fullest, bus.NodeStream{Stream: s.Name, Bytes: s.Bytes(), MaxBytes: uint64(s.Config.MaxBytes)})
			}
		}
	}

	fillRatio := func(s bus.NodeStream) float64 { return float64(s.Bytes) / float64(s.MaxBytes) }
	slices.SortFunc(fullest, func(a, b bus.NodeStream) int { return cmp.Compare(fillRatio(b), fillRatio(a)) })
	return count, fullest[:min(len(fullest), reporting.MaxStreams)]
}

// roomStreams returns the last sequence number of each durable room's local replica, and whether server leads it.
func roomStreams(jsz *sys.Jsz, server string) map[bus.RoomID]traffic.RoomStream {
	rooms := map[bus.RoomID]traffic.RoomStream{}
	for _, a := range jsz.Accounts {
		for _, s := range a.Streams {
			if id, isRoom := strings.CutPrefix(s.Name, protocol.RoomStream("")); isRoom {
				rooms[bus.RoomID(id)] = traffic.RoomStream{Created: s.Created, LastSeq: s.State.LastSeq, IsLeader: s.Cluster.Leader == server}
			}
		}
	}
	return rooms
}

// persistentFaults returns warnings for the room and file streams that have been unhealthy for missingStreamTimeout,
// and updates c.faultySince. A fault in one room doesn't take the node out of service.
func (c *statsCollector) persistentFaults(faults []sys.StoreFault, now time.Time) (warnings []bus.NodeFault) {
	since := map[string]time.Time{}
	for _, f := range faults {
		// Consider only the first fault of each stream. A fault without a stream, or a replica that is merely copying,
		// doesn't count.
		if _, isDuplicate := since[f.Stream]; isDuplicate || f.Stream == "" || f.Kind == sys.FaultCopying {
			continue
		}

		since[f.Stream] = cmp.Or(c.faultySince[f.Stream], now)
		if now.Sub(since[f.Stream]) >= missingStreamTimeout && len(warnings) < reporting.MaxStreams {
			warnings = append(warnings, replicaFailure(f.Stream, replicaError(f.Detail), reporting.RefillCommand(c.node, f.Stream)))
		}
	}

	c.faultySince = since
	return warnings
}

// recordMessageRate appends the messages per minute since the last sample to an hour of history. received is the
// running total of messages.
func (c *statsCollector) recordMessageRate(now time.Time, received int64) {
	if !c.sampledAt.IsZero() && received >= c.lastReceived { // the total falls when an account is removed
		c.perMinute = append(c.perMinute, int64(float64(received-c.lastReceived)/now.Sub(c.sampledAt).Minutes()+0.5))
		c.perMinute = c.perMinute[max(0, len(c.perMinute)-minutesPerHour):]
	}
	c.lastReceived = received
	c.sampledAt = now
}

// diskSpace returns the free and total bytes of the file system that contains dir, or zeros on error. This process may
// lack permission to access the JetStream store. In that case it uses the nearest accessible parent directory, which is
// usually on the same file system.
func diskSpace(dir string) (free, size uint64) {
	for ; dir != "" && dir != "."; dir = filepath.Dir(dir) {
		var fs syscall.Statfs_t
		err := syscall.Statfs(dir, &fs)
		if err == nil {
			return fs.Bavail * uint64(fs.Bsize), fs.Blocks * uint64(fs.Bsize)
		}
		if !os.IsPermission(err) || dir == "/" {
			break
		}
	}
	return 0, 0
}

// resourceWarnings returns warnings about resources that need an operator soon: disk space, JetStream's storage limit
// and expiring certificates. Disks often fill up on all nodes at once, so no warning takes a node out of service.
func resourceWarnings(node string, stats nodeStats, diskSize uint64, now time.Time) []bus.NodeFault {
	warnings := []bus.NodeFault{}
	if float64(stats.Space.Free) < lowSpaceRatio*float64(diskSize) {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.DiskLow,
			What: fmt.Sprintf("its disk has %d MiB of %d MiB left", stats.Space.Free>>20, diskSize>>20),
			Next: "df -h /var/lib/unibus, on " + node,
		})
	}

	if stats.Space.Limit > 0 && float64(stats.Space.Used) > (1-lowSpaceRatio)*float64(stats.Space.Limit) {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.StoreNearLimit,
			What: "its streams have nearly reached the limit of JetStream",
			Next: "unibusctl room list",
		})
	}

	for _, cert := range stats.Certificates {
		if cert.NotAfter.Sub(now) < expiry.CertificateNotice {
			warnings = append(warnings, bus.NodeFault{
				Code: condition.CertificateExpiring,
				What: fmt.Sprintf("its %s certificate ends on %s", cert.Role, cert.NotAfter.Format(time.DateOnly)),
				Next: "unibusctl pki renew --dir pki --inventory nodes.env",
			})
		}
	}
	return warnings
}
