package access

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// staticUser is a user whose key is in the configuration of the servers, with the
// rights that this user must have. The rights are written by hand from the design, not
// read from the configuration.
type staticUser struct {
	name                 string
	publish, subscribe   []string
	cannotPub, cannotSub []string
}

var (
	// deniedServicePublish lists subjects to which no key of a service may publish.
	// membership-bus has its own list, because it writes into rooms.
	deniedServicePublish = []string{
		"x", "room.ops.U.x", "feed.ops.U.x", "store.ops.U.x", "_INBOX.x", "_INBOX_UAAA.x", "_INBOX_ops.x",
		"$SYS.REQ.USER.AUTH", "$SYS.REQ.SERVER.PING", "$SYS.REQ.SERVER.PING.VARZ", "$SYS.REQ.SERVER.PING.CONNZ", "$SYS.REQ.SERVER.x.RELOAD",
		"$SYS.REQ.ACCOUNT.PING.CONNZ", "$SYS.DEBUG.SUBSCRIBERS", "$SYS._INBOX.abcdefgh.ijklmnop.q",
		"$KV.UNIBUS_other.x", "$JS.API.STREAM.NAMES", "$JS.API.STREAM.LIST", "$JS.API.STREAM.CREATE.x", "$JS.API.ACCOUNT.PURGE.CTRL",
		"$JS.API.STREAM.DELETE.KV_UNIBUS_users", "$JS.API.STREAM.PURGE.KV_UNIBUS_users", "$JS.API.STREAM.MSG.DELETE.KV_UNIBUS_users",
		"$JS.API.STREAM.RESTORE.KV_UNIBUS_users", "$JS.API.STREAM.SNAPSHOT.KV_UNIBUS_users", "$JS.API.STREAM.PEER.REMOVE.KV_UNIBUS_users",
		"$JS.API.META.LEADER.STEPDOWN", "$JS.API.SERVER.REMOVE",
		"$JS.API.DIRECT.GET.KV_UNIBUS_users", "$JS.API.DIRECT.GET.KV_UNIBUS_users.$KV.UNIBUS_users.x",
		"$JS.API.CONSUMER.CREATE.KV_UNIBUS_users.name", "$JS.API.CONSUMER.CREATE.KV_UNIBUS_users.name.filter",
		"$JS.API.CONSUMER.DURABLE.CREATE.KV_UNIBUS_users.x", "$JS.API.CONSUMER.MSG.NEXT.KV_UNIBUS_users.x", "$JS.ACK.KV_UNIBUS_users.x.1.1.1.1.0",
	}
	deniedServiceSubscribe = []string{
		">", "*", "*.>", "_INBOX.>", "_INBOX_*.>", "_INBOX_ops.>", "$SYS.>", "$SYS.ACCOUNT.>", "$SYS.ACCOUNT.*.*", "$SYS.SERVER.*.>", "$SYS.REQ.>",
		"$JS.>", "$JS.API.>", "$KV.>", "$KV.UNIBUS_users.>", "unibus.>", "unibus.audit.>", "sys.connz", "room.>", "notice.>",
	}
	enforcement = []string{"$SYS.REQ.SERVER.NAAA.KICK", "$SYS.REQ.SERVER.NAAA.LDM", "sys.connz", "unibus.ack.a.b", "unibus.ask.a.b"}
)

func staticUsers() []staticUser {
	auth := staticUser{
		name:      "authcallout-auth",
		publish:   []string{"$SYS._INBOX.abcdefgh.ijklmnop"},
		subscribe: []string{"$SYS.REQ.USER.AUTH", "_INBOX_authcallout.>"},
		cannotPub: append([]string{
			"_INBOX_authcallout.x", "sys.connz", "unibus.ack.a.b", "notice.U.x", "$JS.API.INFO",
			"$SYS.REQ.USER.INFO", "$KV.UNIBUS_users.x",
		}, deniedServicePublish...),
		cannotSub: append([]string{"$SYS._INBOX.>", "$SYS.REQ.USER.>", "$SYS.REQ.USER.*"}, deniedServiceSubscribe...),
	}
	callout := staticUser{
		name: "authcallout-ctrl",
		publish: append([]string{
			"$JS.FC.KV_UNIBUS_users.c.x", "unibus.audit.authcallout-n1", "unibus.audit.authcallout-n2", "unibus.audit.authcallout-n3", "$JS.API.STREAM.MSG.GET.UNIBUS_AUDIT",
		}, enforcement...),
		subscribe: []string{"_INBOX_authcallout.>", "unibus.ask.*.*", "$SYS.ACCOUNT.BUS.*", "$SYS.ACCOUNT.BUS.CONNECT", "sys.app.*.*"},
		cannotPub: append([]string{
			"_INBOX_authcallout.x", "_INBOX_membership.x", "unibus.ack.a", "unibus.ask.a.b.c", "$JS.API.INFO", "$SYS.REQ.USER.INFO",
			"unibus.audit.membership-n1", "unibus.audit.authcallout-n4", "unibus.audit.unibusctl-direct", "unibus.audit.x", "unibus.access.authcallout-n1",
			"$KV.UNIBUS_users._barrier", "$KV.UNIBUS_users._barrier.a", "$KV.UNIBUS_users._barrier.a.b.c", "$KV.UNIBUS_handles._barrier.a.b",
			"$JS.API.STREAM.UPDATE.KV_UNIBUS_users", "$JS.API.STREAM.CREATE.KV_UNIBUS_users", "$JS.API.STREAM.MSG.GET.KV_UNIBUS_users",
		}, deniedServicePublish...),
		cannotSub: append([]string{"_INBOX_membership.>", "unibus.ack.*.*", "$KV.UNIBUS_users._barrier.>"}, deniedServiceSubscribe...),
	}
	membership := staticUser{
		name: "membership-ctrl",
		publish: append([]string{
			"$JS.FC.KV_UNIBUS_users.c.x", "$JS.API.INFO", "$SYS.REQ.USER.INFO",
			"unibus.audit.membership-n3", "unibus.access.membership-n3", "unibus.audit.unibusctl-backup", "unibus.state.*",
		}, enforcement...),
		subscribe: []string{"_INBOX_membership.>", "unibus.ack.*.*", "unibus.ask.*.*", "$SYS.ACCOUNT.BUS.*", "sys.app.*.*"},
		cannotPub: append([]string{
			"_INBOX_authcallout.x", "unibus.ack.a", "unibus.x", "unibus.audit.authcallout-n1",
			"unibus.audit.membership-n1.x", "unibus.audit.x", "unibus.audit.unibusctl-direct", "unibus.access.authcallout-n1",
		}, deniedServicePublish...),
		cannotSub: append([]string{"_INBOX_authcallout.>"}, deniedServiceSubscribe...),
	}
	notices := staticUser{
		name:      "authcallout-bus",
		publish:   []string{"notice.U.x", "notice.U.x.y"},
		subscribe: []string{"_INBOX_authcallout.>"},
		cannotPub: append([]string{
			"notice.U", "_INBOX_authcallout.x", "sys.connz", "unibus.ack.a.b", "$JS.API.INFO",
			"$SYS.REQ.USER.INFO", "$KV.UNIBUS_users.x",
		}, deniedServicePublish...),
		cannotSub: append([]string{"notice.U.x", "_INBOX_membership.>"}, deniedServiceSubscribe...),
	}
	rooms := staticUser{
		name: "membership-bus",
		publish: []string{
			"store.ops.U.x", "store.ops.U.x.y", "feed.ops._tip", "$O.UNIBUS_blobs.C.x", "$SYS.REQ.USER.INFO", "$JS.API.INFO", "$JS.FC.ROOM_ops.c.x",
			"$JS.API.STREAM.CREATE.ROOM_other", "$JS.API.STREAM.UPDATE.ROOM_other", "$JS.API.STREAM.INFO.ROOM_other", "$JS.API.STREAM.MSG.GET.ROOM_other",
			"$JS.API.STREAM.DELETE.ROOM_other", "$JS.API.STREAM.PURGE.OBJ_UNIBUS_blobs", "$JS.API.DIRECT.GET.ROOM_other", "$JS.API.CONSUMER.CREATE.ROOM_other.x.store.other.U",
			"$JS.API.STREAM.RESTORE.ROOM_other", "$JS.SNAPSHOT.RESTORE.ROOM_other.x", "$JS.API.STREAM.MSG.DELETE.ROOM_other",
			"$JS.API.STREAM.LEADER.STEPDOWN.ROOM_other", "$JS.API.CONSUMER.NAMES.ROOM_other", "$JS.API.CONSUMER.LIST.ROOM_other",
		},
		subscribe: []string{"_INBOX_membership.>", "room.ops.>", "room.*.>"},
		cannotPub: []string{
			"x", "room.ops.U.x", "feed.ops.U.x", "feed.ops._tip.x", "feed.ops.U", "store.ops.U", "notice.U.x", "_INBOX_UAAA.x", "_INBOX_membership.x", "sys.connz", "unibus.ack.a.b",
			"$O.OTHER.x", "$KV.UNIBUS_users.x", "$JS.API.STREAM.NAMES", "$JS.API.STREAM.LIST", "$JS.API.STREAM.PURGE.ROOM_other",
			"$JS.API.STREAM.SNAPSHOT.ROOM_other", "$JS.API.STREAM.PEER.REMOVE.ROOM_other",
			"$JS.API.CONSUMER.DURABLE.CREATE.ROOM_other.x", "$JS.ACK.ROOM_other.x.1.1.1.1.0", "$SYS.REQ.USER.AUTH", "$SYS.REQ.ACCOUNT.PING.CONNZ", "$SYS.REQ.SERVER.PING",
		},
		cannotSub: []string{
			">", "*", "*.>", "room.>", "room.*", "_INBOX.>", "_INBOX_*.>", "_INBOX_authcallout.>", "feed.>", "feed.*.>", "store.>", "store.*.>", "notice.>", "$JS.>", "$SYS.>", "$O.>",
		},
	}
	gateway := staticUser{
		name: "membership-gateway",
		publish: []string{
			"_INBOX_UAAA.x", "gateway.alive.n1", "acked.ROOM_other.U~x.1.1.1.1.0", "asked.ops.U.x", "$JS.API.INFO", "$JS.API.STREAM.INFO.ROOM_other",
			"$JS.API.DIRECT.GET.ROOM_other", "$JS.API.CONSUMER.MSG.NEXT.ROOM_other.x", "$JS.API.CONSUMER.LEADER.STEPDOWN.ROOM_other.x",
		},
		subscribe: []string{"_INBOX_gateway.>", "js.*.n1.>", "reply.*.>", "asking.n1.*.*.>"},
		cannotPub: []string{
			"room.ops.U.x", "store.ops.U.x", "feed.ops.U.x", "feed.ops._tip", "notice.U.x", "$O.UNIBUS_blobs.C.x", "$SYS.REQ.USER.INFO",
			"js.U.INFO", "ask.ops.U.x", "reply.U.x", "$JS.ACK.ROOM_other.U~x.1.1.1.1.0", "$JS.EVENT.ADVISORY.CONSUMER.x",
			"$JS.API.STREAM.CREATE.x", "$JS.API.STREAM.UPDATE.ROOM_other", "$JS.API.STREAM.DELETE.ROOM_other", "$JS.API.STREAM.PURGE.ROOM_other",
			"$JS.API.STREAM.MSG.DELETE.ROOM_other", "$JS.API.STREAM.SNAPSHOT.ROOM_other", "$JS.API.STREAM.RESTORE.ROOM_other",
			"$JS.API.STREAM.PEER.REMOVE.ROOM_other", "$JS.API.STREAM.LEADER.STEPDOWN.ROOM_other", "$JS.API.META.LEADER.STEPDOWN",
		},
		cannotSub: []string{">", "*.>", "room.ops.>", "feed.ops.>", "store.ops.>", "notice.>", "_INBOX_UAAA.>", "_INBOX_membership.>", "$JS.>"},
	}
	for _, s := range stream.Definitions() {
		bucket, isBucket := strings.CutPrefix(s.Name, "KV_")
		follow := []string{
			"$JS.API.STREAM.INFO." + s.Name, "$JS.API.CONSUMER.CREATE." + s.Name, "$JS.API.CONSUMER.DELETE." + s.Name + ".x",
		}
		own := []string{"$JS.API.STREAM.CREATE." + s.Name, "$JS.API.STREAM.MSG.GET." + s.Name}
		stepDown := "$JS.API.STREAM.LEADER.STEPDOWN." + s.Name // for a node whose replica is damaged
		own = append(own, stepDown)
		for _, u := range []*staticUser{&auth, &callout, &notices} {
			u.cannotPub = append(u.cannotPub, stepDown)
		}
		if isBucket {
			own = append(own, "$KV."+bucket+".x", "$KV."+bucket+".x.y")
			callout.cannotPub = append(callout.cannotPub, "$KV."+bucket+".x", "$KV."+bucket+".x.y.z")
		}
		membership.publish = append(membership.publish, append(own, follow...)...)
		membership.cannotPub = append(membership.cannotPub, "$JS.API.STREAM.UPDATE."+s.Name)
		if bucket == stream.Users {
			callout.publish = append(append(callout.publish, follow...), "$KV."+bucket+"._barrier.a.b")
		} else {
			callout.cannotPub = append(callout.cannotPub, follow...)
		}
	}
	return []staticUser{
		auth, callout, membership, notices, rooms, gateway,
		{name: "ops", publish: []string{"$JS.API.STREAM.NAMES", "$KV.UNIBUS_users.x", "sys.connz"}, subscribe: []string{">"}},
		{name: "sys", publish: []string{"$SYS.REQ.SERVER.PING"}, subscribe: []string{">"}},
	}
}

// TestStaticUsers starts three nodes with a configuration from unibusctl. On every
// node, each static user must have the rights in its table and none of the forbidden
// ones. No auth service runs, because these users do not need it.
func TestStaticUsers(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{})
	for _, u := range staticUsers() {
		t.Run(u.name, func(t *testing.T) {
			for _, i := range c.Nodes() {
				checkPermissions(t, dialStatic(t, c, i, u.name), u)
			}
		})
	}
	t.Run("unlisted keys are denied", func(t *testing.T) { testUnlistedKeysAreDenied(t, c) })
	t.Run("routes need password", func(t *testing.T) { testRoutesNeedPassword(t, c) })
}

func checkPermissions(t *testing.T, conn *wire.Conn, u staticUser) {
	t.Helper()
	denied := func(what, subject string, err error, want bool) {
		t.Helper()
		if err != nil && !errors.Is(err, wire.ErrDenied) {
			t.Fatalf("%s %s %s: %v", u.name, what, subject, err)
		}
		if got := err != nil; got != want {
			t.Errorf("%s: %s %s: refused = %v, want %v (%v)", u.name, what, subject, got, want, err)
		}
	}
	for _, subject := range u.publish {
		denied("publish", subject, conn.Pub(subject, "", "{}"), false)
	}
	for _, subject := range u.cannotPub {
		denied("publish", subject, conn.Pub(subject, "", "{}"), true)
	}
	for _, queue := range []string{"", "q"} {
		for _, subject := range u.subscribe {
			denied("subscribe "+queue, subject, conn.Sub(subject, queue, "1"), false)
			if err := conn.Unsub("1"); err != nil {
				t.Fatal(err)
			}
		}
		for _, subject := range u.cannotSub {
			denied("subscribe "+queue, subject, conn.Sub(subject, queue, "1"), true)
		}
	}
}

func dialStatic(t *testing.T, c *cluster.Cluster, node int, name string) *wire.Conn {
	t.Helper()
	conn := dialWire(t, c, node, cluster.Patience)
	if err := conn.Connect(wire.AuthFields(seedOf(t, c, name), conn.Info.Nonce)); err != nil {
		t.Fatalf("connect as %s to n%d: %v", name, node, err)
	}
	return conn
}

func dialWire(t *testing.T, c *cluster.Cluster, node int, timeout time.Duration) *wire.Conn {
	t.Helper()
	trust, err := wire.LoadTLSConfig(c.CA())
	if err != nil {
		t.Fatal(err)
	}
	conn, err := wire.Dial(c.NATSURL(node), trust, timeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	return conn
}

func seedOf(t *testing.T, c *cluster.Cluster, name string) nkeys.KeyPair {
	t.Helper()
	b, err := os.ReadFile(c.Seed(name))
	if err != nil {
		t.Fatal(err)
	}
	kp, err := nkeys.FromSeed([]byte(strings.TrimSpace(string(b))))
	if err != nil {
		t.Fatal(err)
	}
	return kp
}

// testUnlistedKeysAreDenied tries to connect in every way except with a valid signature of a listed key. The
// servers must refuse each attempt. No auth service answers, so most refusals come only after
// authorization.timeout.
func testUnlistedKeysAreDenied(t *testing.T, c *cluster.Cluster) {
	outsider, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	ops, err := seedOf(t, c, "ops").PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	password, err := os.ReadFile(filepath.Join(c.Secrets(), "route.pass"))
	if err != nil {
		t.Fatal(err)
	}
	knocks := map[string]func(nonce string) map[string]any{
		"anonymous":                 func(string) map[string]any { return nil },
		"unknown key":               func(nonce string) map[string]any { return wire.AuthFields(outsider, nonce) },
		"listed key, own signature": func(nonce string) map[string]any { return forged(wire.AuthFields(outsider, nonce), "nkey", ops) },
		"listed key, no signature":  func(string) map[string]any { return map[string]any{"nkey": ops} },
		"user and password":         func(string) map[string]any { return map[string]any{"user": "ops", "pass": "ops"} },
		"token":                     func(string) map[string]any { return map[string]any{"auth_token": "s3cr3t"} },
		"route password": func(string) map[string]any {
			return map[string]any{"user": "unibus-route", "pass": strings.TrimSpace(string(password))}
		},
	}
	// All attempts run at once, because most of them last until the timeout.
	verdicts := make(chan error)
	for name, fields := range knocks {
		for _, i := range c.Nodes() {
			conn := dialWire(t, c, i, 35*time.Second)
			go func() {
				err := conn.Connect(fields(conn.Info.Nonce))
				switch {
				case errors.Is(err, wire.ErrDenied):
					verdicts <- nil
				case err == nil:
					verdicts <- fmt.Errorf("%s on n%d: admitted", name, i)
				default:
					verdicts <- fmt.Errorf("%s on n%d: no verdict: %w", name, i, err)
				}
			}()
		}
	}
	for range len(knocks) * len(c.Nodes()) {
		if err := <-verdicts; err != nil {
			t.Error(err)
		}
	}
}

func forged(fields map[string]any, key, value string) map[string]any {
	fields[key] = value
	return fields
}

// testRoutesNeedPassword opens routes with the route certificate of a node, as a thief of that
// certificate would. The server must refuse them without the password.
func testRoutesNeedPassword(t *testing.T, c *cluster.Cluster) {
	trust, err := wire.LoadTLSConfig(filepath.Join(c.PKI(), "cluster-ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tls.LoadX509KeyPair(filepath.Join(c.Etc(2), "tls", "route.crt"), filepath.Join(c.Etc(2), "tls", "route.key"))
	if err != nil {
		t.Fatal(err)
	}
	trust.Certificates = []tls.Certificate{cert}
	for _, credentials := range []string{"", `,"user":"unibus-route"`, `,"user":"unibus-route","pass":"guess"`} {
		output, err := dialAsRoute(cluster.Loopback(c.Ports[0].Route), trust, credentials)
		if err != nil || !strings.Contains(output, "-ERR 'Authorization Violation'") {
			t.Errorf("a route with %q was told %q, %v", credentials, output, err)
		}
	}
	password, err := os.ReadFile(filepath.Join(c.Secrets(), "route.pass"))
	if err != nil {
		t.Fatal(err)
	}
	output, err := dialAsRoute(cluster.Loopback(c.Ports[0].Route), trust,
		fmt.Sprintf(`,"user":"unibus-route","pass":%q`, strings.TrimSpace(string(password))))
	if strings.Contains(output, "Authorization Violation") {
		t.Errorf("with the password the same knock was told %q, %v", output, err)
	}
}

// dialAsRoute connects as another server of the cluster would: with TLS from the
// first byte, and without waiting for the server. It returns the text that the server
// sends until it closes the connection, reports an error or answers the PING.
func dialAsRoute(address string, trust *tls.Config, credentials string) (string, error) {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: cluster.Patience}, "tcp", address, trust)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(cluster.Patience)); err != nil {
		return "", err
	}
	const id = "NDUMMYDUMMYDUMMYDUMMYDUMMYDUMMYDUMMYDUMMYDUMMYDUMMYDUMMY"
	_, err = fmt.Fprintf(conn, "CONNECT {\"echo\":true,\"verbose\":false,\"pedantic\":false,\"tls_required\":true,\"name\":%q,\"cluster\":\"unibus\"%s}\r\nPING\r\n", id, credentials)
	if err != nil {
		return "", err
	}
	var output strings.Builder
	for r := bufio.NewReader(conn); ; {
		line, err := r.ReadString('\n')
		output.WriteString(line)
		switch {
		case errors.Is(err, io.EOF), strings.HasPrefix(line, "-ERR"), strings.HasPrefix(line, "PONG"):
			return output.String(), nil
		case err != nil:
			return output.String(), err
		}
	}
}

// TestServicesHaveEnoughRights runs the real code with the keys of the services.
// membership must be able to create and verify every stream. Both services must get a
// lease. The auth service must reach every server, to close connections there.
func TestServicesHaveEnoughRights(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	link := func(name, inbox string) *nats.Conn {
		nc, err := sys.Connect(sys.ConnectOptions{
			URL: c.NATSURL(1), SeedFile: c.Seed(name), CAFile: c.CA(), Name: "test-" + name, Inbox: inbox,
			Timeout: 5 * time.Second, Once: true,
			Options: []nats.Option{nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { t.Errorf("%s: %v", name, err) })},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		return nc
	}
	membership := link("membership-ctrl", "_INBOX_membership")
	callout := link("authcallout-ctrl", "_INBOX_authcallout")
	if err := stream.Bootstrap(ctx, membership, time.Minute, func(s string) { t.Log(s) }); err != nil {
		t.Fatal(err)
	}
	for service, nc := range map[string]*nats.Conn{"membership": membership, "authcallout": callout} {
		v, err := lease.New(lease.Config{
			Conn: nc, Service: service, Node: "n1", Keep: access.Keep{EncryptionKeys: true},
			Lease: 5 * time.Second, Log: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		running, stop := context.WithCancel(ctx)
		ended := make(chan struct{})
		go func() { v.Run(running); close(ended) }()
		err = v.WaitLease(ctx)
		checkAuditRights(running, t, service, nc, c.Seed(service+"-ctrl"))
		stop()
		<-ended
		if err != nil {
			t.Fatalf("%s holds no lease: %v", service, err)
		}
	}
	reachEveryServer(t, callout)
	checkAccountLimits(ctx, t, c)
}

// checkAuditRights writes an audit entry as the service. As membership it also signs, verifies
// and reads the audit log.
func checkAuditRights(ctx context.Context, t *testing.T, service string, nc *nats.Conn, seed string) {
	cfg := audit.Config{Conn: nc, Instance: service + "-n1"}
	if service == "membership" {
		cfg.Signer = audit.SeedSigner(seed)
	}
	a := audit.NewWriter(cfg)
	actx, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() { a.Run(actx); close(done) }()
	err := a.Record(ctx, bus.AuditEntry{Kind: bus.AuditOutcome, Action: "test", Actor: "direct", Result: "ok"})
	stop()
	<-done
	if err != nil {
		t.Errorf("%s cannot write the audit: %v", service, err)
	}
	if cfg.Signer == nil {
		return
	}
	signer, err := cfg.Signer.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	if report, err := audit.Verify(ctx, nc, []string{signer}); err != nil || !report.OK || report.Checkpoints == 0 || report.Unsigned > 1 {
		t.Errorf("%s cannot sign and verify the audit: %+v, %v", service, report, err)
	}
	if records, _, err := audit.Read(ctx, nc, bus.AuditQuery{Actor: "direct"}, nil); err != nil || len(records) == 0 {
		t.Errorf("%s reads %d records of the audit: %v", service, len(records), err)
	}
}

// reachEveryServer asks each server for its connections, and asks it to close one that
// does not exist.
func reachEveryServer(t *testing.T, callout *nats.Conn) {
	inbox := callout.NewInbox()
	answers, err := callout.SubscribeSync(inbox)
	if err != nil {
		t.Fatal(err)
	}
	if err := callout.PublishRequest("sys.connz", inbox, []byte(`{"auth":true,"acc":"BUS"}`)); err != nil {
		t.Fatal(err)
	}
	servers := map[string]string{}
	for range stream.Replicas {
		m, err := answers.NextMsg(cluster.Patience)
		if err != nil {
			t.Fatalf("%d of %d servers answered: %v", len(servers), stream.Replicas, err)
		}
		var response struct{ Server struct{ Name, ID string } }
		if err := json.Unmarshal(m.Data, &response); err != nil {
			t.Fatal(err)
		}
		servers[response.Server.Name] = response.Server.ID
	}
	if len(servers) != stream.Replicas {
		t.Fatalf("answers came from %v", servers)
	}
	for name, id := range servers {
		for _, what := range []string{"KICK", "LDM"} {
			m, err := callout.Request("$SYS.REQ.SERVER."+id+"."+what, []byte(`{"cid":999999}`), cluster.Patience)
			if err != nil || !strings.Contains(string(m.Data), "no such client") {
				t.Errorf("%s on %s: %v %v", what, name, err, m)
			}
		}
	}
}

// checkAccountLimits creates streams in account CTRL. The servers must refuse a stream that
// exceeds the cap of the account, and a stream without a size limit.
func checkAccountLimits(ctx context.Context, t *testing.T, c *cluster.Cluster) {
	js, err := jetstream.New(c.Ops())
	if err != nil {
		t.Fatal(err)
	}
	create := func(name string, maxBytes int64) error {
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{
			Name: name, Subjects: []string{"test." + name},
			Replicas: stream.Replicas, MaxBytes: maxBytes,
		})
		return err
	}
	if err := create("FITS", 64<<20); err != nil {
		t.Errorf("a stream that fits the cap: %v", err)
	}
	for what, maxBytes := range map[string]int64{"beyond the cap": 1 << 30, "without a bound": -1} {
		var refusal *jetstream.APIError
		if err := create("EXCEEDS", maxBytes); !errors.As(err, &refusal) {
			t.Errorf("a stream %s: %v", what, err)
		}
	}
}

// TestConfiguredServers compares the settings that the running servers report with the
// settings that durability and isolation need.
func TestConfiguredServers(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{})
	for _, i := range c.Nodes() {
		var varz struct {
			ServerName      string            `json:"server_name"`
			Metadata        map[string]string `json:"metadata"`
			AuthTimeout     float64           `json:"auth_timeout"`
			TLSTimeout      float64           `json:"tls_timeout"`
			TLSRequired     bool              `json:"tls_required"`
			MaxPayload      int               `json:"max_payload"`
			MaxConnections  int               `json:"max_connections"`
			MaxSubs         int               `json:"max_subscriptions"`
			PingMax         int               `json:"ping_max"`
			PingInterval    time.Duration     `json:"ping_interval"`
			SystemAccount   string            `json:"system_account"`
			ConnectURLs     []string          `json:"connect_urls"`
			Leaf            map[string]any    `json:"leaf"`
			MQTT, Websocket map[string]any
			Cluster         struct {
				Name        string
				PoolSize    int  `json:"pool_size"`
				TLSVerify   bool `json:"tls_verify"`
				TLSRequired bool `json:"tls_required"`
				URLs        []string
			}
			JetStream struct{ Config map[string]any }
		}
		getJSON(t, c.MonitorURL(i)+"/varz", &varz)
		slices.Sort(varz.ConnectURLs)
		node := c.Node(i)
		routes, public := []string{}, []string{} // clients learn only the addresses in the inventory, no others of this machine
		for _, j := range c.Nodes() {
			public = append(public, cluster.Loopback(c.Ports[j-1].NATS))
			if j != i {
				routes = append(routes, cluster.Loopback(c.Ports[j-1].Route))
			}
		}
		slices.Sort(public)
		rendered, err := os.ReadFile(filepath.Join(c.Etc(i), "nats", "node.conf"))
		if err != nil {
			t.Fatal(err)
		}
		for _, check := range []struct {
			what      string
			got, want any
		}{
			{"server_name", varz.ServerName, node},
			{"unibus_config in node.conf", strings.Contains(string(rendered), varz.Metadata["unibus_config"]) && len(varz.Metadata["unibus_config"]) == 64, true},
			{"sync_always", varz.JetStream.Config["sync_always"], true},
			{"strict", varz.JetStream.Config["strict"], true},
			{"auth_timeout", varz.AuthTimeout, 25.0},
			{"tls_timeout", varz.TLSTimeout, 10.0},
			{"tls_required", varz.TLSRequired, true},
			{"max_payload", varz.MaxPayload, 1 << 20},
			{"max_connections", varz.MaxConnections, 10000},
			{"max_subscriptions", varz.MaxSubs, 50000},
			{"ping_interval", varz.PingInterval, 20 * time.Second},
			{"ping_max", varz.PingMax, 2},
			{"system_account", varz.SystemAccount, "SYS"},
			{"connect_urls", fmt.Sprint(varz.ConnectURLs), fmt.Sprint(public)},
			{"other listeners", fmt.Sprint(varz.Leaf, varz.MQTT, varz.Websocket), "map[] map[] map[]"},
			{"cluster name", varz.Cluster.Name, "unibus"},
			{"pool_size", varz.Cluster.PoolSize, -1},
			{"route TLS", varz.Cluster.TLSRequired && varz.Cluster.TLSVerify, true},
			{"routes", fmt.Sprint(varz.Cluster.URLs), fmt.Sprint(routes)},
		} {
			if check.got != check.want {
				t.Errorf("%s: %s is %v, want %v", node, check.what, check.got, check.want)
			}
		}
		loopbackOnly(t, node, c.Ports[i-1].Monitor)
	}
	checkLocalConfigIsKept(t, c)
}

// checkLocalConfigIsKept edits local.conf, which belongs to the operator. The next render
// must keep the file, and a reload must apply it.
func checkLocalConfigIsKept(t *testing.T, c *cluster.Cluster) {
	local := filepath.Join(c.Etc(3), "nats", "conf.d", "local.conf")
	if err := os.WriteFile(local, []byte("max_connections: 4242\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := c.Prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.Reload(3)
	cluster.WaitFor(t, 10*time.Second, "the reloaded limit", func() error {
		var varz struct {
			MaxConnections int `json:"max_connections"`
		}
		getJSON(t, c.MonitorURL(3)+"/varz", &varz)
		if varz.MaxConnections != 4242 {
			return fmt.Errorf("max_connections is %d", varz.MaxConnections)
		}
		return nil
	})
}

func getJSON(t *testing.T, url string, into any) {
	t.Helper()
	client := http.Client{Timeout: cluster.Patience}
	resp, err := client.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if err := json.NewDecoder(resp.Body).Decode(into); err != nil {
		t.Fatal(err)
	}
}

// loopbackOnly checks that the monitor port is closed on every address of this machine
// except loopback.
func loopbackOnly(t *testing.T, node string, port int) {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range addrs {
		ip, ok := a.(*net.IPNet)
		if !ok || ip.IP.IsLoopback() || ip.IP.IsLinkLocalUnicast() {
			continue
		}
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(ip.IP.String(), fmt.Sprint(port)), time.Second)
		if err == nil {
			_ = conn.Close()
			t.Errorf("%s: the monitor answers on %s", node, ip.IP)
		}
	}
}
