package appwatch

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// fastClock is the watchers' clock. It runs faster than that of the servers, which shortens all thresholds alike. Every duration in
// the oracle's files is by this clock.
type fastClock struct {
	began time.Time
	speed time.Duration
}

func (c fastClock) real(d time.Duration) time.Duration { return d / c.speed }

func (c fastClock) convert(t time.Time) time.Time { return c.began.Add(c.speed * t.Sub(c.began)).UTC() }

func (c fastClock) now() time.Time { return c.convert(time.Now()) }

// pass lets d go by, and reports whether ctx has lasted.
func (c fastClock) pass(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(c.real(d)):
	}
	return ctx.Err() == nil
}

// convertAll converts every time and duration in v.
func (c fastClock) convertAll(v reflect.Value) {
	switch value := v.Addr().Interface().(type) {
	case *time.Time:
		if !value.IsZero() {
			*value = c.convert(*value)
		}
		return
	case *time.Duration:
		*value *= c.speed
	}
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			c.convertAll(field)
		}
	case reflect.Slice:
		for i := range v.Len() {
			c.convertAll(v.Index(i))
		}
	}
}

// fastServer is a real server, as seen by the fast clock.
type fastServer struct {
	monitorSource
	clock fastClock
}

func (s fastServer) accounts(context.Context) (sys.AppAccounts, map[bus.AppAccount]int, error) {
	return sys.AppAccounts{"shop": {}}, nil, nil
}

func (s fastServer) account(ctx context.Context, name bus.AppAccount, withConsumers bool) (serverAccount, error) {
	held, err := s.monitorSource.account(ctx, name, withConsumers)
	s.clock.convertAll(reflect.ValueOf(&held).Elem())
	return held, err
}

const serverConfig = `
server_name: %s
listen: %q
http: %q
jetstream { store_dir: %q }
cluster { name: oracle, listen: %q, routes: ["nats://%s", "nats://%s", "nats://%s"] }
accounts { APP_shop { jetstream: enabled, users: [{user: shop, password: shop}] } }
`

// startServers gives the trio a real cluster, and returns a connection to its account.
func (tr *trio) startServers(clock fastClock) (nc *nats.Conn, stopJetStream func(node string)) {
	t := tr.t
	stops := map[string]func(){}
	program := cmp.Or(os.Getenv("UNIBUS_TEST_SERVER"), "../../../../../bin/nats-server")
	addresses := findFreeAddresses(t, 9)
	routes := addresses[6:]
	for i, node := range trioNodes {
		dir := makeStoreDir(t)
		file := filepath.Join(dir, "nats.conf")
		config := fmt.Appendf(nil, serverConfig, node, addresses[i], addresses[3+i], dir, routes[i], routes[0], routes[1], routes[2])
		must(t, os.WriteFile(file, config, 0o600))
		server := exec.CommandContext(t.Context(), program, "-c", file)
		must(t, server.Start())
		t.Cleanup(func() { _ = server.Wait() }) // it is killed
		monitor, err := sys.NewMonitor("http://" + addresses[3+i])
		must(t, err)
		tr.watchers[node].server = fastServer{monitorSource{monitor}, clock}
		stops[node] = func() {
			must(t, os.WriteFile(file, bytes.Replace(config, []byte("jetstream {"), []byte("jetstream { enabled: false,"), 1), 0o600))
			must(t, server.Process.Signal(syscall.SIGHUP))
			retry(t, func() error {
				var jsz struct{ Disabled bool }
				if err := monitor.Read(t.Context(), "/jsz", &jsz); err != nil || jsz.Disabled {
					return err
				}
				return fmt.Errorf("%s still runs JetStream", node)
			})
		}
	}
	retry(t, func() (err error) {
		nc, err = nats.Connect(addresses[0], nats.UserInfo("shop", "shop"))
		return err
	})
	t.Cleanup(nc.Close)
	return nc, func(node string) { stops[node]() }
}

// makeStoreDir prefers memory, because a busy disk can hold up a server for several readings.
func makeStoreDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "unibus-oracle-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	return dir
}

func findFreeAddresses(t *testing.T, count int) (addresses []string) {
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		defer func() { _ = listener.Close() }()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func retry(t *testing.T, do func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := do()
	for err != nil && (fastClock{speed: 1}).pass(ctx, 100*time.Millisecond) {
		err = do()
	}
	must(t, err)
}

type dict = map[string]any

// request makes a request to JetStream, and decodes its response.
func request(nc *nats.Conn, subject string, body dict, into any) error {
	var text []byte
	if body != nil {
		text, _ = json.Marshal(body) // it has only plain values
	}
	response, err := nc.Request(subject, text, 5*time.Second)
	if err != nil {
		return err
	}
	if bytes.Contains(response.Data, []byte(`"err_code"`)) {
		return fmt.Errorf("%s: %s", subject, response.Data)
	}
	return json.Unmarshal(response.Data, into)
}
