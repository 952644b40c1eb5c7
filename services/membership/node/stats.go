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
	"unibus.internal/bus/replica"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/expiry"
	"unibus.internal/services/membership/internal/loadedconf"
	"unibus.internal/services/membership/internal/storecheck"
	"unibus.internal/services/membership/internal/traffic"
)

const (
	statsInterval  = traffic.Interval
	minutesPerHour = 60 // length of the message rate history
	// lowSpaceRatio is the fraction of free disk space below which the node warns.
	lowSpaceRatio = 0.1
	// maxReportedStreams is the number of streams that a node reports, the fullest first.
	maxReportedStreams = 20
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
	Flow         *traffic.Flow         `json:"flow,omitempty"` // nil if the node has not measured, or runs an earlier release

	RecordCounts []replica.Report          `json:"records,omitempty"` // the newest counts of the records in its users bucket
	Damage       []storecheck.DamageNotice `json:"damage,omitempty"`
	CatchingUp   bool                      `json:"catches_up,omitempty"` // its server copies a stream from another one
	IsRepairing  bool                      `json:"repairing,omitempty"`  // measured during a repair of replicas in doubt, whose warnings it may have
	Idle         []string                  `json:"idle,omitempty"`       // see statsCollector.idleReplicas

	SingleReplicas     []string `json:"single_replicas,omitempty"` // see bus.ClusterNode
	SingleReplicaCount int      `json:"single_replica_count,omitempty"`

	Reservations accountReservations `json:"reservations"` // nil if the node has not measured, or runs an earlier release

	Config loadedconf.Config `json:"config,omitzero"`  // zero in the same cases
	Notice *bus.NodeFault    `json:"notice,omitempty"` // see bus.ClusterNode

	Notices []bus.NodeFault `json:"notices,omitempty"` // see bus.ClusterNode

	// Advisories are kept apart from Warnings, for each of which a node of an earlier release would raise an alert.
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
	perMinute    []int64 // messages of each minute, oldest first

	config      loadedconf.Reader
	progress    stallDetector
	faults      []sys.StoreFault     // of account BUS, at the last measurement
	faultySince map[string]time.Time // since when the server has reported each stream of account BUS as unhealthy
	idleSince   map[string]time.Time // by stream: since when the local replica has failed, or has known no leader
}

// collect reads the measurements from the local server.
func (c *statsCollector) collect(ctx context.Context, now time.Time) (out nodeStats, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if c.sampledAt.IsZero() || now.Sub(c.sampledAt) >= time.Minute {
		if c.varz, err = c.monitor.Varz(ctx); err != nil {
			return out, err
		}
		c.recordMessageRate(now, c.meter.Total())
	}
	jsz, err := c.monitor.JszStreams(ctx)
	if err != nil {
		return out, err
	}
	varz := &c.varz
	out = nodeStats{
		Node: c.node, Server: varz.Version, Store: jsz.Config.Directory, Replicas: jsz.Replicas(),
		MetaLeader:   jsz.Meta != nil && jsz.Meta.Leader == varz.Name,
		Space:        bus.NodeSpace{Reserved: jsz.ReservedStorage, Limit: uint64(max(0, jsz.Config.MaxStorage))},
		Memory:       bus.NodeMemory{Used: varz.Mem, Limit: varz.MemLimit},
		Certificates: []bus.NodeCertificate{{Role: "api", NotAfter: c.apiCertExpiry().UTC()}},
		Messages:     append([]int64{}, c.perMinute...),
	}
	if jsz.Meta != nil {
		out.Servers = jsz.Meta.Size
	}
	for role, at := range map[string]time.Time{"server": varz.CertNotAfter, "route": varz.Cluster.CertNotAfter} {
		if !at.IsZero() {
			out.Certificates = append(out.Certificates, bus.NodeCertificate{Role: role, NotAfter: at.UTC()})
		}
	}
	for _, a := range jsz.Accounts {
		out.Space.Used += a.LocalStorage()
		for _, s := range a.Streams {
			if s.Cluster.Leader != varz.Name {
				continue
			}
			out.LeaderCount++
			if s.Config.MaxBytes > 0 && !c.isArchived(s.Name) {
				out.Streams = append(out.Streams,
					bus.NodeStream{Stream: s.Name, Bytes: s.State.Bytes, MaxBytes: uint64(s.Config.MaxBytes)})
			}
		}
	}
	filled := func(s bus.NodeStream) float64 { return float64(s.Bytes) / float64(s.MaxBytes) }
	slices.SortFunc(out.Streams, func(a, b bus.NodeStream) int { return cmp.Compare(filled(b), filled(a)) })
	out.Streams = out.Streams[:min(len(out.Streams), maxReportedStreams)]
	diskSize := uint64(0)
	out.Space.Free, diskSize = diskSpace(jsz.Config.Directory)
	out.Warnings = resourceWarnings(c.node, out, diskSize, now)
	if faults, err := c.monitor.StoreFaults(ctx, sys.UserAccount); err == nil { // runChecks reports an unresponsive server
		c.faults = faults
		out.CatchingUp = slices.ContainsFunc(faults, func(f sys.StoreFault) bool { return f.Kind == sys.FaultCopying })
		lastSeqOf := func(name string) uint64 { return out.Replicas[name].LastSeq }
		out.Warnings = append(out.Warnings, c.persistentFaults(c.progress.markStalled(faults, lastSeqOf), now)...)
		markBehind(out.Replicas, faults)
	}
	out.Idle = c.idleReplicas(&jsz, c.faults, now)
	if measured, err := c.meter.Measure(ctx, roomStreams(&jsz, varz.Name), now); err == nil { // the other stats do without rates
		out.Rates = measured.Rates
		out.Flow = &measured.Flow
	}
	out.Config = c.config.Read(ctx, c.monitor, now)
	return out, nil
}

// roomStreams returns the server's replicas of durable rooms.
func roomStreams(j *sys.Jsz, server string) map[bus.RoomID]traffic.RoomStream {
	rooms := map[bus.RoomID]traffic.RoomStream{}
	for _, a := range j.Accounts {
		for _, s := range a.Streams {
			if id, isRoom := strings.CutPrefix(s.Name, bus.RoomStream("")); isRoom {
				rooms[bus.RoomID(id)] = traffic.RoomStream{LastSeq: s.State.LastSeq, IsLeader: s.Cluster.Leader == server}
			}
		}
	}
	return rooms
}

// persistentFaults returns warnings for the streams of rooms and files that have been unhealthy for
// missingStreamTimeout. A fault in one room does not take the node out of service.
func (c *statsCollector) persistentFaults(faults []sys.StoreFault, now time.Time) (out []bus.NodeFault) {
	since := map[string]time.Time{}
	for _, f := range faults {
		if _, again := since[f.Stream]; again || f.Stream == "" || f.Kind == sys.FaultCopying {
			continue
		}
		since[f.Stream] = cmp.Or(c.faultySince[f.Stream], now)
		if now.Sub(since[f.Stream]) >= missingStreamTimeout && len(out) < maxReportedStreams {
			out = append(out, replicaFailure(f.Stream, shortCause(f.Detail), refillCommand(c.node, f.Stream)))
		}
	}
	c.faultySince = since
	return out
}

// recordMessageRate keeps the number of messages of each minute, for an hour.
func (c *statsCollector) recordMessageRate(now time.Time, received int64) {
	if !c.sampledAt.IsZero() && received >= c.lastReceived { // the messages of a removed account leave the total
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

// resourceWarnings returns the problems that need an operator soon. Disks often fill up on
// all nodes at once, so no warning takes a node out of service.
func resourceWarnings(node string, stats nodeStats, diskSize uint64, now time.Time) []bus.NodeFault {
	out := []bus.NodeFault{}
	if float64(stats.Space.Free) < lowSpaceRatio*float64(diskSize) {
		out = append(out, bus.NodeFault{
			Code: condition.DiskLow,
			What: fmt.Sprintf("its disk has %d MiB of %d MiB left", stats.Space.Free>>20, diskSize>>20),
			Next: "df -h /var/lib/unibus, on " + node,
		})
	}
	if stats.Space.Limit > 0 && float64(stats.Space.Used) > (1-lowSpaceRatio)*float64(stats.Space.Limit) {
		out = append(out, bus.NodeFault{
			Code: condition.StoreNearLimit,
			What: "its streams have nearly reached the limit of JetStream",
			Next: "unibusctl room list",
		})
	}
	for _, c := range stats.Certificates {
		if c.NotAfter.Sub(now) < expiry.CertificateNotice {
			out = append(out, bus.NodeFault{
				Code: condition.CertificateExpiring,
				What: fmt.Sprintf("its %s certificate ends on %s", c.Role, c.NotAfter.Format(time.DateOnly)),
				Next: "unibusctl pki renew --dir pki --inventory nodes.env",
			})
		}
	}
	return out
}
