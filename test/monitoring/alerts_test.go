package monitoring

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// alertFault is a fault on a live cluster, with the alerts that it must raise.
type alertFault struct {
	name          string
	alerts        []string // alerts that fire, and end after the repair
	counterAlerts []string // alerts about a counter, which a repair does not reset
	// inject causes the fault. It returns a function that repairs it, or nil if that
	// is not possible.
	inject func(t *testing.T, m *monitored, p *prometheus) (repair func())
}

func alertFaults() []alertFault {
	return []alertFault{
		{"a service is dead", []string{"UnibusServiceDown"}, nil, serviceDead},
		{"a server is dead", []string{"UnibusNATSDown", "UnibusRouteMissing", "UnibusReplicaBehind"}, nil, serverDead},
		{
			"a server hangs, and somebody on it is revoked",
			[]string{"UnibusNATSDown", "UnibusNotReady", "UnibusCalloutWithoutLease", "UnibusServerSilent", "UnibusClosingUnproven"},
			[]string{"UnibusChangeUnproven"},
			serverHangs,
		},
		{"a start without a catch-up run", []string{"UnibusStartUnprotected"}, nil, unprotectedStart},
		{"two servers are dead", []string{"UnibusQuorumLost", "UnibusNoNodeReady"}, []string{"UnibusMessagesNotStored"}, quorumLost},
		{"a bucket with one replica", []string{"UnibusUnderReplicated"}, nil, oneReplica},
		{"rooms that reserve much", []string{"UnibusRoomsNearLimit"}, nil, roomsNearLimit},
		{"rooms whose space ends in weeks", nil, []string{"UnibusFullSoon"}, storageFullInWeeks},
		{"a bucket that is nearly full", []string{"UnibusBucketNearLimit"}, nil, bucketNearLimit},
		{"an application account at its limit", []string{"UnibusAppAccountNearLimit"}, []string{"UnibusLoginsOverLimit"}, appAccountAtLimit},
		{"a certificate with five days left", []string{"UnibusCertificateExpiring", "UnibusCertificateExpiresSoon"}, nil, certificateExpiring},
		{"a record that is no record", nil, []string{"UnibusBrokenRecords"}, brokenRecord},
		{"eighty clients with one key", nil, []string{"UnibusUserCrowded"}, tooManyConnections},
		{"a user replaces their key", nil, []string{"UnibusKeysReplaced"}, keyReplaced},
		{"a login token in its last week", []string{"UnibusLoginTokenExpiring"}, nil, loginTokenExpiring},
		{"a revoked admin who knows a token", []string{"UnibusDepartedUserKnowsSecrets"}, nil, departedUserKnowsToken},
		{"an issuer that cannot be reached", []string{"UnibusIssuerUnreachable"}, nil, issuerUnreachable},
		{"a machine with a revoked token", []string{"UnibusMachineLoginsRefused"}, nil, machineRefused},
		{"a request sent nine times", nil, []string{"UnibusReplayedRequests"}, requestReplayed},
		{"strangers without a quorum", nil, []string{"UnibusConnectsUnanswered"}, loginsWithoutQuorum},
		{"an audit that cannot be written", nil, []string{"UnibusAuditIncomplete"}, auditRefused},
		{"an audit that is too small", nil, []string{"UnibusAuditPushedOut"}, auditTooSmall},
		{"events that do not arrive", nil, []string{"UnibusSweepFindings"}, eventsLost},
		{"a client that does not read", nil, []string{"UnibusSlowConsumers"}, slowConsumer},
		{"a recorder without a right", []string{"UnibusRoomsUnrecorded"}, nil, recorderRefused},
		{"a forward that nobody works on", []string{"UnibusForwardUnheld"}, nil, forwarderAbandoned},
		{"a forward that its target refuses", []string{"UnibusForwardStuck"}, nil, forwarderStalled},
		{"a provider of accounts that is away", []string{"UnibusAccountsNotProlonged"}, nil, providerDown},
		{"a queue without workers", []string{"UnibusQueueBacklog", "UnibusQueueWithoutWorkers"}, nil, queueWithOldJob},
		{"a job that has failed", []string{"UnibusQueueDeadLetters"}, nil, queueWithDeadLetter},
		{"more jobs than a room keeps", []string{"UnibusNodeAtRisk"}, []string{"UnibusQueueJobsLost"}, queueOverflows},
		{"a state backup whose command fails", []string{"UnibusStateBackupLate"}, nil, stateBackupFails},
		{"a timer of backups that has stopped", []string{"UnibusBackupLate"}, nil, backupTimerStops},
		{"declared backups that fail", []string{"UnibusBackupFailed", "UnibusBackupNotCopied"}, nil, declaredBackupsFail},
		{"a damaged replica", []string{"UnibusReplicaDamaged"}, nil, replicaDamaged},
		{"a room without a leader", []string{"UnibusStreamUnavailable"}, nil, roomWithoutLeader},
		{"a stream of an account without a leader", []string{"UnibusAppStreamLeaderless"}, nil, accountStreamWithoutLeader},
		{"incidents in an account", accountIncidentAlerts, nil, accountIncidents},
		{"a stream with one replica", []string{"UnibusAppSingleReplica"}, nil, streamWithOneReplica},
		{"an account that is not watched", []string{"UnibusAppAccountUnwatched"}, nil, accountUnwatched},
		{"a leaf node listener", []string{"UnibusForeignListener"}, nil, leafListener},
		{"a store that is too small", []string{"UnibusStorageNearLimit"}, nil, smallStore},
		{"a node is no longer scraped", []string{"UnibusTargetMissing"}, nil, targetsRemoved(1)},
		{"no node is scraped", []string{"UnibusAllDown"}, nil, targetsRemoved(6)},
		{"a disk that takes no writes", []string{"UnibusNodeFaulty"}, nil, sickDisk}, // last, because the disk exists only as long as this subtest
	}
}

func (f alertFault) allAlerts() []string { return slices.Concat(f.alerts, f.counterAlerts) }

// TestAlerts causes each fault on a live cluster. A real Prometheus with the rules of
// deploy/monitoring must raise its alerts, and end them after the repair. Only the
// time that a fault must last is shorter than in production.
func TestAlerts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{})
	p := m.prometheus(t, shortForDuration)
	cluster.WaitReady(t, time.Minute, "all targets to be scraped", func() error { return p.targetsUp(6) })
	cluster.Hold(t, 10*time.Second, "no alert while nothing is wrong", func() error { return p.checkNoAlerts() })
	t.Run("a planned rollout", func(t *testing.T) { m.forSubtest(t).checkRolloutIsSilent(t) })
	for _, f := range alertFaults() {
		t.Run(f.name, func(t *testing.T) {
			repair := f.inject(t, m.forSubtest(t), p)
			for _, name := range f.allAlerts() {
				cluster.WaitFor(t, 100*time.Second, name, func() error { return p.checkFiring(name) })
			}
			if repair == nil {
				return
			}
			repair()
			for _, name := range f.alerts {
				cluster.WaitFor(t, 100*time.Second, name+" to end", func() error { return p.checkResolved(name) })
			}
		})
	}
}

// checkRolloutIsSilent restarts one node after the other. No alert may fire, neither in a
// Prometheus that runs from the start nor in one that starts in the middle.
func (m *monitored) checkRolloutIsSilent(t *testing.T) {
	watching := []*prometheus{m.prometheus(t, shippedForDuration)}
	for _, i := range m.Nodes() {
		m.Term(i)
		cluster.Wait(t.Context(), 10*time.Second) // as long as a machine takes to boot
		m.StartNode(i)
		m.WaitHealthy(time.Minute)
		if i == 2 {
			watching = append(watching, m.prometheus(t, shippedForDuration))
		}
	}
	cluster.Wait(t.Context(), time.Minute)
	for _, p := range watching {
		cluster.WaitReady(t, 10*time.Second, "Prometheus to answer", func() error { return p.targetsUp(6) })
		if fired, err := p.query(`count_over_time(ALERTS{alertstate="firing"}[10m])`); err != nil || fired > 0 {
			now, err2 := p.firing()
			t.Errorf("%d alerts have fired, %v; now %v, %v", fired, err, now, err2)
		}
	}
}

// forSubtest returns a copy for a subtest, once the test's own View is current again.
func (m *monitored) forSubtest(t *testing.T) *monitored {
	t.Helper()
	cluster.WaitFor(t, 30*time.Second, "the test's own barrier", func() error { return m.View.Barrier(t.Context()) })
	own := *m
	own.World = m.In(t)
	return &own
}

func serviceDead(_ *testing.T, m *monitored, _ *prometheus) func() {
	m.Kill(3, cluster.Membership)
	return func() {
		m.StartNode(3, cluster.Membership)
		m.WaitHealthy(time.Minute)
	}
}

func appAccountAtLimit(t *testing.T, m *monitored, _ *prometheus) func() {
	m.WriteAdminSeed(m.Admin)
	m.SetAccounts("shop connections=1")
	p := m.addUser("shopper")
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return m.CLI("account", "grant", "shop", "shopper", "--default") }))
	m.ConnectRaw(1, p).KeepAlive()
	cluster.WaitFor(t, time.Minute, "one more login to be closed", func() error {
		result, _ := m.TryLogin(1, p)
		if m.Metric(cluster.Authcallout, `unibus_auth_closed_total{reason="account_full"}`) == 0 {
			return fmt.Errorf("its result is %v", result)
		}
		return nil
	})
	return func() { m.SetAccounts("shop connections=2") }
}

func keyReplaced(t *testing.T, m *monitored, _ *prometheus) func() {
	p := m.addUser("robbed")
	m.API(1, p).Want(t, http.StatusOK, "POST", "/v1/users/robbed/rotate", dict{"sign_pub": team.NewPerson(t, "thief").Key().NKey()})
	return nil
}

func loginTokenExpiring(t *testing.T, m *monitored, _ *prometheus) func() {
	const day = 24 * time.Hour
	now := time.Now().UTC().Truncate(time.Millisecond)
	expiry := now.Add(3 * day)
	_, token := record.GenerateLoginToken()
	token.CreatedAt, token.CreatedBy, token.ExpiresAt = now.Add(-87*day), "direct", &expiry
	machine := record.User{
		V: record.UserVersion, Key: team.NewPerson(t, "billing").Key(), Handle: "billing",
		Role: bus.Member, Status: bus.Active, Machine: true, CreatedAt: token.CreatedAt,
	}.WithLoginTokens([]record.LoginToken{token})
	m.BulkLoad(func(put team.Put) {
		put(stream.Handles, "billing", dict{"v": 1, "user": machine.Key.Hex(), "handle": "billing"})
		put(stream.Users, machine.Key.Hex(), machine)
	})
	return func() {
		m.API(1, m.Admin).Want(t, http.StatusOK, "DELETE", "/v1/tokens/"+token.ID, nil)
	}
}

func providerDown(t *testing.T, m *monitored, _ *prometheus) func() {
	m.WriteAdminSeed(m.Admin)
	c := external.NewOIDCProvider(t)
	m.ApplyProvider(t, c.Issuer, "  params: prompt=consent\n  sign_in: 1h\n  lasts: 30s\n")
	c.SetNextUser(t, "1", "ida", "oncall")
	ida := m.NewNewcomer(t)
	ida.Join(t, 0, "ida, member")
	c.Do(t, "stop")
	return func() {
		c.Start(t)
		m.ApplyProvider(t, c.Issuer, "") // from one sign-in to the next
	}
}

func tooManyConnections(t *testing.T, m *monitored, _ *prometheus) func() {
	p := m.addUser("pool")
	for range 80 {
		nc, err := nats.Connect(m.URLs(m.NATSURL),
			append(p.Options(m.CA()), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
	}
	return nil
}

func serverDead(_ *testing.T, m *monitored, _ *prometheus) func() {
	m.Kill(3, cluster.NATS)
	return func() {
		m.StartNode(3, cluster.NATS)
		m.WaitHealthy(time.Minute)
	}
}

func unprotectedStart(t *testing.T, m *monitored, _ *prometheus) func() {
	restartAfterRenaming := func(from, to string) {
		team.NoError(t, os.Rename(from, to))
		m.Term(3, cluster.NATS)
		m.StartNode(3, cluster.NATS)
		m.WaitHealthy(time.Minute)
	}

	config := filepath.Join(m.Etc(3), "nats", "catch-up.conf")
	restartAfterRenaming(config, config+".away")
	return func() { restartAfterRenaming(config+".away", config) }
}

func serverHangs(t *testing.T, m *monitored, _ *prometheus) func() {
	there := m.addUser("there")
	m.WaitForLogin(there, 3)
	var known float64
	cluster.WaitReady(t, 10*time.Second, "all callouts to agree on the open connections", func() error {
		if known = m.Metric(cluster.Authcallout, "unibus_enforce_connections"); int(known)%len(m.Nodes()) != 0 {
			return fmt.Errorf("%v in sum", known)
		}
		return nil
	})
	c := m.ConnectRaw(3, there)
	cluster.WaitReady(t, 10*time.Second, "all callouts to have heard of the connection", func() error {
		if now := m.Metric(cluster.Authcallout, "unibus_enforce_connections"); now < known+3 {
			return fmt.Errorf("%v, and %v before", now, known)
		}
		return nil
	})
	m.Pause(3, cluster.NATS)
	t.Cleanup(func() { m.Resume(3, cluster.NATS) }) // also after a failure here
	cluster.WaitFor(t, 30*time.Second, "the revoke, after an election", func() error {
		if resp := m.API(1, m.Admin).Do(t, "POST", "/v1/users/there/revoke", nil); resp.Status != http.StatusAccepted {
			return fmt.Errorf("%s", resp)
		}
		return nil
	})
	return func() {
		m.Resume(3, cluster.NATS)
		m.WaitHealthy(time.Minute)
		cluster.WaitFor(t, 10*time.Second, "the connection to be closed", func() error {
			if c.Flush() == nil {
				return errors.New("it is open")
			}
			return nil
		})
	}
}

func quorumLost(t *testing.T, m *monitored, _ *prometheus) func() {
	m.API(1, m.Admin).Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "kept", "durable": true})
	cluster.WaitReady(t, 30*time.Second, "all nodes to record the room", func() error {
		if n := m.Metric(cluster.Membership, "unibus_recorder_rooms"); n != 3 {
			return fmt.Errorf("%v do", n)
		}
		return nil
	})
	nc, err := m.Dial(1, append(m.Admin.Options(m.CA()), nats.NoReconnect())...)
	if err != nil {
		t.Fatal(err)
	}
	m.Kill(2, cluster.NATS)
	m.Kill(3, cluster.NATS)
	for range 20 {
		if err := nc.Publish("room.kept."+m.Admin.Key().NKey()+".x", []byte("lost")); err != nil {
			t.Fatal(err)
		}
	}
	return func() {
		m.StartNode(2, cluster.NATS)
		m.StartNode(3, cluster.NATS)
		m.WaitHealthy(time.Minute)
	}
}

func oneReplica(t *testing.T, m *monitored, _ *prometheus) func() {
	js, err := jetstream.New(m.Ops())
	if err != nil {
		t.Fatal(err)
	}
	replicas := func(n int) {
		s, err := js.Stream(t.Context(), "KV_UNIBUS_room_keys")
		if err != nil {
			t.Fatal(err)
		}
		cfg := s.CachedInfo().Config
		cfg.Replicas = n
		if _, err := js.UpdateStream(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	}
	replicas(1)
	return func() {
		replicas(3)
		m.WaitHealthy(time.Minute)
	}
}

// bucketNearLimit lowers the limit of a bucket until it is 90 % full.
func bucketNearLimit(t *testing.T, m *monitored, _ *prometheus) func() {
	js, err := jetstream.New(m.Ops())
	if err != nil {
		t.Fatal(err)
	}
	limit := func(change func(jetstream.StreamInfo) int64) {
		s, err := js.Stream(t.Context(), "KV_UNIBUS_users")
		if err != nil {
			t.Fatal(err)
		}
		cfg := s.CachedInfo().Config
		cfg.MaxBytes = change(*s.CachedInfo())
		if _, err := js.UpdateStream(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	}
	was := int64(0)
	limit(func(i jetstream.StreamInfo) int64 {
		was = i.Config.MaxBytes
		return int64(i.State.Bytes) * 10 / 9
	})
	return func() { limit(func(jetstream.StreamInfo) int64 { return was }) }
}

// roomsNearLimit creates an empty room that reserves nearly all storage for rooms.
func roomsNearLimit(_ *testing.T, m *monitored, _ *prometheus) func() {
	fault.ReserveFourGiB(m.World)
	m.AddRoom("greedy", m.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 3 << 30}})
	return func() { m.Must(m.Store.ArchiveRoom(m.T.Context(), "greedy", true)) }
}

func storageFullInWeeks(t *testing.T, m *monitored, _ *prometheus) func() {
	fault.StoreGrowingUsage(t, m.World)
	if _, err := m.SDK(t, m.Admin).Cluster(t.Context()); err != nil { // a request refreshes the figures soon; otherwise they refresh hourly
		t.Fatal(err)
	}
	return nil
}

// auditTooSmall lowers the limit of the stream of access changes, so that it drops all
// but its newest entries.
func auditTooSmall(t *testing.T, m *monitored, _ *prometheus) func() {
	team.SetStreamMaxBytes(t, m.Ops(), stream.Access, 1<<10)
	return nil
}

func replicaDamaged(t *testing.T, m *monitored, _ *prometheus) func() {
	m.Term(3)
	fault.DamageFile(t, "flip", fault.ReplicaFile(m.Cluster, 3, "KV_UNIBUS_users", fault.RaftSnapshot))
	started := fault.AllowServerStop(t, m.World, 3, "TERM")
	m.StartNode(3)
	started()
	cluster.WaitFor(t, time.Minute, "n3 to stop its server, so that it gives up the Raft log", func() error {
		if m.Alive(3, cluster.NATS) {
			return errors.New("it runs")
		}
		return nil
	})
	m.Term(3)
	m.SetEnv(3, cluster.Membership, "UNIBUS_STOP_SERVER", "")
	m.StartNode(3)
	m.WaitHealthy(time.Minute)
	return func() {
		if r := m.CLI("cluster", "refill", "n3", "--stream", "KV_UNIBUS_users", "--yes"); r.Code != 0 {
			t.Fatalf("%+v", r)
		}
	}
}

func sickDisk(t *testing.T, m *monitored, _ *prometheus) func() {
	m.Kill(3, cluster.NATS)
	d := fault.NewDisk(t, m.NodeDir(3))
	m.StartNode(3)
	m.WaitHealthy(time.Minute)
	if err := fault.DiskFaults[0].Fall(d); err != nil {
		t.Fatal(err)
	}
	return func() {
		m.Kill(3, cluster.NATS)
		if err := d.Repair(); err != nil {
			t.Fatal(err)
		}
		m.StartNode(3)
		m.WaitHealthy(time.Minute)
	}
}

func certificateExpiring(t *testing.T, m *monitored, _ *prometheus) func() {
	file := filepath.Join(m.Etc(2), "tls", "api.crt")
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	show := func(text []byte) {
		if err := cluster.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
		m.Reload(2, cluster.Membership)
	}
	show([]byte(fault.CertExpiringIn(t, m.World, file, 5*24*time.Hour)))
	return func() { show(good) }
}

// forwarderAbandoned registers a forwarder whose process then disappears.
func forwarderAbandoned(t *testing.T, m *monitored, _ *prometheus) func() {
	m.API(1, m.Admin).Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "left", "durable": true})
	keep := func(state dict) {
		var now struct{ Forward bus.ForwardInfo }
		m.API(1, m.Admin).Want(t, http.StatusOK, "GET", "/v1/rooms/left/forwards/call", nil).Decode(t, &now)
		state["next"], state["since"], state["revision"] = 1, time.Now().UTC(), now.Forward.Revision
		m.API(2, m.Admin).Want(t, http.StatusOK, "PUT", "/v1/rooms/left/forwards/call", state)
	}
	keep(dict{"holder": "mon1/1"})
	return func() { keep(dict{"ended": true}) }
}

func forwarderStalled(t *testing.T, m *monitored, _ *prometheus) func() {
	m.WriteAdminSeed(m.Admin)
	m.API(1, m.Admin).Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": "refused", "durable": true})
	forward := m.CLICommand(nil, "room", "forward", "refused", "--from", "start", "--exec", "exit 1")
	if err := forward.Start(); err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceFunc(func() {
		_ = forward.Process.Kill()
		_ = forward.Wait()
	})
	t.Cleanup(stop)
	if r := m.CLI("room", "pub", "refused", "x"); r.Code != 0 {
		t.Fatal(r)
	}
	return func() { // another machine takes over, and its target accepts everything
		stop()
		forward = m.CLICommand(nil, "room", "forward", "refused", "--exec", "true")
		if err := forward.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = forward.Process.Kill()
			_ = forward.Wait()
		})
	}
}

// putRawUser writes a user's record by hand, as an operator with the ops key could.
func (m *monitored) putRawUser(t *testing.T, k bus.UserKey, value []byte) {
	t.Helper()
	js, err := jetstream.New(m.Ops())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "$KV.UNIBUS_users."+k.Hex(), value); err != nil {
		t.Fatal(err)
	}
}

func brokenRecord(t *testing.T, m *monitored, _ *prometheus) func() {
	m.putRawUser(t, team.NewPerson(t, "broken").Key(), []byte("{"))
	return nil
}

func requestReplayed(t *testing.T, m *monitored, _ *prometheus) func() {
	c := m.API(2, m.Admin)
	r, err := c.Build(t.Context(), team.Request{Method: "GET", Path: "/v1/me"})
	if err != nil {
		t.Fatal(err)
	}
	for n := range 9 {
		resp, err := c.RoundTrip(r)
		if err != nil || (resp.Status == http.StatusOK) != (n == 0) {
			t.Fatalf("time %d: %v %v", n+1, resp, err)
		}
	}
	return nil
}

// loginsWithoutQuorum connects unknown keys while the quorum is lost and a lease is still valid. The service
// needs a barrier to deny an unknown key, so it cannot respond.
func loginsWithoutQuorum(t *testing.T, m *monitored, _ *prometheus) func() {
	m.Kill(2, cluster.NATS)
	m.Kill(3, cluster.NATS)
	var knocking sync.WaitGroup
	for range 40 {
		p := team.NewPerson(t, "stranger")
		knocking.Go(func() {
			if v, _ := m.TryLogin(1, p); v == team.LoginAccepted {
				t.Error("a stranger was admitted")
			}
		})
	}
	knocking.Wait()
	return func() {
		m.StartNode(2, cluster.NATS)
		m.StartNode(3, cluster.NATS)
		m.WaitHealthy(time.Minute)
	}
}

// removeFromAccountsConf removes some text from accounts.conf of some nodes, and reloads their
// servers. back restores the files.
func (m *monitored) removeFromAccountsConf(t *testing.T, nodes []int, gone string) (back func()) {
	t.Helper()
	good := map[int][]byte{}
	load := func(i int, text []byte) {
		t.Helper()
		if err := cluster.WriteFile(filepath.Join(m.Etc(i), "nats", "conf.d", "accounts.conf"), text, 0o600); err != nil {
			t.Fatal(err)
		}
		m.Reload(i, cluster.NATS)
		m.WaitHealthy(time.Minute)
	}
	for _, i := range nodes {
		text, err := os.ReadFile(filepath.Join(m.Etc(i), "nats", "conf.d", "accounts.conf"))
		if err != nil {
			t.Fatal(err)
		}
		good[i] = text
		bad := bytes.ReplaceAll(text, []byte(gone), nil)
		if bytes.Equal(text, bad) {
			t.Fatalf("accounts.conf has no %s", gone)
		}
		load(i, bad)
	}
	return func() {
		for i, text := range good {
			load(i, text)
		}
	}
}

// auditRefused takes from one membership service the right to write the audit log. The
// service must then refuse changes that give access, but still make changes that take
// it away.
func auditRefused(t *testing.T, m *monitored, _ *prometheus) func() {
	back := m.suspendWithoutAudit(t, "leaves")
	m.waitForConditions(t, 1, condition.AuditIncomplete)
	return back
}

// suspendWithoutAudit adds a user, and keeps n1's membership service from writing to the audit log until back is called.
// It then suspends the user through n1, which must work, and tries to resume them, which must not.
func (m *monitored) suspendWithoutAudit(t *testing.T, username string) (back func()) {
	m.WaitForLogin(m.addUser(username), 1)
	back = m.removeFromAccountsConf(t, []int{1}, `"unibus.audit.membership-n1", `)
	cluster.WaitFor(t, 30*time.Second, "n1 to refuse what it cannot record", func() error {
		if resp := m.API(1, m.Admin).Do(t, "POST", "/v1/users/"+username+"/suspend", nil); resp.Status >= 300 {
			return fmt.Errorf("not suspended: %s", resp)
		}
		if resp := m.API(1, m.Admin).Do(t, "POST", "/v1/users/"+username+"/resume", nil); resp.Status < 300 {
			return fmt.Errorf("resumed: %s", resp)
		}
		return nil
	})
	return back
}

// recorderRefused takes from one membership service the right to ask for the streams
// of rooms. A recorder that is already subscribed continues. One that starts now
// cannot record, and must keep trying.
func recorderRefused(t *testing.T, m *monitored, _ *prometheus) func() {
	if resp := m.API(1, m.Admin).Do(t, "POST", "/v1/rooms", dict{"room": "kept", "durable": true}); resp.Status != http.StatusCreated &&
		resp.Status != http.StatusConflict {
		t.Fatal(resp)
	}
	back := m.removeFromAccountsConf(t, []int{3}, `"$JS.API.STREAM.INFO.*", `)
	m.Term(3, cluster.Membership)
	const failures = "unibus_recorder_stream_errors_total"
	others := m.Metric(cluster.Membership, failures)
	m.StartNode(3, cluster.Membership)
	for _, times := range []float64{1, 3} {
		cluster.WaitFor(t, time.Minute, fmt.Sprintf("the recorder of n3 to have failed %v times", times), func() error {
			if n := m.Metric(cluster.Membership, failures) - others; n < times {
				return fmt.Errorf("it has %v times", n)
			}
			return nil
		})
	}
	return back
}

// eventsLost stops the servers' connection events from reaching the auth services,
// which then find new connections only by their periodic sweeps. It suspends a user by
// writing the record itself, because the Store would start a sweep.
func eventsLost(t *testing.T, m *monitored, _ *prometheus) func() {
	back := m.removeFromAccountsConf(t, m.Nodes(), `{ stream: { account: SYS, subject: "$SYS.ACCOUNT.BUS.*" } }`)
	for n := range 3 { // a periodic sweep may have run in between
		stays := m.addUser(fmt.Sprintf("stays%d", n))
		m.WaitForLogin(stays, 1)
		cluster.Wait(t.Context(), 6*time.Second) // after a change, more sweeps follow for some seconds
		c := m.ConnectRaw(1, stays)
		cluster.Wait(t.Context(), 4*time.Second)
		u, _, ok := m.View.State().User(stays.Key())
		if !ok {
			t.Fatal("no record")
		}
		u.Status = bus.Suspended
		value, err := json.Marshal(u)
		if err != nil {
			t.Fatal(err)
		}
		m.putRawUser(t, stays.Key(), value)
		const sweepInterval = 30 * time.Second
		cluster.WaitFor(t, sweepInterval+10*time.Second, "a sweep to close the connection", func() error {
			if c.Flush() == nil {
				return errors.New("it is open")
			}
			return nil
		})
		cluster.Wait(t.Context(), 4*time.Second) // for that long the event may be late
		if m.Metric(cluster.Authcallout, "unibus_enforce_sweep_findings_total") > 0 {
			break
		}
	}
	return back
}

func slowConsumer(t *testing.T, m *monitored, _ *prometheus) func() {
	slow := m.addUser("slow")
	m.Join(bus.RoomID(m.room), slow, bus.Reader)
	m.WaitForLogin(slow, 1)
	c := m.ConnectRaw(1, slow)
	if err := c.Sub("room."+m.room+".>", "", "1"); err != nil {
		t.Fatal(err)
	}
	nc, err := m.Dial(1, append(m.Admin.Options(m.CA()), nats.NoReconnect())...)
	if err != nil {
		t.Fatal(err)
	}
	payload := make([]byte, 900<<10)
	_, _ = rand.Read(payload)
	for range 120 { // more than the server buffers for one client
		if err := nc.Publish("room."+m.room+"."+m.Admin.Key().NKey()+".x", payload); err != nil {
			t.Fatal(err)
		}
	}
	if err := nc.FlushTimeout(30 * time.Second); err != nil {
		t.Fatal(err)
	}
	return nil
}

func smallStore(t *testing.T, m *monitored, _ *prometheus) func() {
	file := filepath.Join(m.Etc(3), "nats", "conf.d", "jetstream.conf")
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	small := regexp.MustCompile(`(?m)^max_file_store: .*`).ReplaceAll(good, []byte("max_file_store: 128KB"))
	if bytes.Equal(good, small) {
		t.Fatal("jetstream.conf names another limit")
	}
	restart := func(text []byte) {
		if err := cluster.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
		m.Kill(3, cluster.NATS)
		m.StartNode(3, cluster.NATS)
	}
	restart(small)
	return func() {
		restart(good)
		m.WaitHealthy(time.Minute)
	}
}

// leafListener restarts the server of n2 with a leaf node listener.
func leafListener(t *testing.T, m *monitored, _ *prometheus) func() {
	file := filepath.Join(m.Etc(2), "nats", "conf.d", "local.conf")
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	restart := func(text []byte) {
		if err := cluster.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
		m.Term(2, cluster.NATS)
		m.StartNode(2, cluster.NATS)
	}
	restart(fmt.Appendf(slices.Clone(good), "\nleafnodes { listen: %q }\n", cluster.Loopback(cluster.FreePort(t))))
	return func() {
		restart(good)
		m.WaitHealthy(time.Minute)
	}
}

// targetsRemoved removes n of the six targets of Prometheus.
func targetsRemoved(n int) func(*testing.T, *monitored, *prometheus) func() {
	return func(t *testing.T, _ *monitored, p *prometheus) func() {
		p.setTargets(t, p.groups[n:])
		return func() { p.setTargets(t, p.groups) }
	}
}

// stateBackupFails is a fault of TestAlerts. It dates the failure back, instead of waiting five minutes.
func stateBackupFails(t *testing.T, m *monitored, _ *prometheus) func() {
	s := &team.StateBackup{World: m.World, WorkDir: t.TempDir(), CopyCommand: "cat >/dev/null"}
	s.KeyFile = filepath.Join(s.WorkDir, "backup.key")
	s.Want(t, 0, "recipients", "backup", "key", "--out", s.KeyFile)
	if r := s.RunUnit(t, 1, "exit 1"); !strings.Contains(r.Stderr, "the command failed") {
		t.Fatal(r)
	}
	cursor, err := rescue.LoadStateCursor(t.Context(), m.StoreConn)
	if err == nil {
		cursor.PendingSince = cursor.PendingSince.Add(-5 * time.Minute)
		_, err = rescue.StoreStateCursor(t.Context(), m.StoreConn, cursor)
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		s.RunTimer(t, 2, true)
		s.Want(t, 0, "disabled", "--direct", "backup", "state", "--disable") // no timer copies the changes of later faults
	}
}

func roomWithoutLeader(t *testing.T, m *monitored, _ *prometheus) func() {
	m.AddRoom("leaderless", m.Admin, bus.RoomOptions{Durable: true})
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return m.CLI("pub", "leaderless", "first") }))
	return fault.CutOffReplicas(t, m.World, "leaderless", 2, 3)
}

func accountStreamWithoutLeader(t *testing.T, m *monitored, _ *prometheus) func() {
	m.WriteAdminSeed(m.Admin)
	m.SetAccounts("shop")
	p := m.addUser("producer")
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return m.CLI("account", "grant", "shop", "producer", "--default") }))
	var group string
	cluster.WaitReady(t, time.Minute, "a stream in the account", func() error {
		nc, err := m.Dial(1, nats.Nkey(p.Key().NKey(), p.Sign))
		if err != nil {
			return err
		}
		defer nc.Close()
		s, err := stream.JetStream(nc).CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3})
		if err == nil {
			group = s.CachedInfo().Cluster.RaftGroup
		}
		return err
	})
	return fault.CutOffGroup(t, m.World, group, 2, 3)
}

func issuerUnreachable(t *testing.T, m *monitored, _ *prometheus) func() {
	admin := m.API(1, m.Admin)
	admin.Want(t, http.StatusOK, "PUT", "/v1/issuers/away", dict{"url": "https://" + cluster.Loopback(cluster.FreePort(t))})
	return func() { admin.Want(t, http.StatusOK, "DELETE", "/v1/issuers/away", nil) }
}
