package power

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const (
	mountQuestion = "Is the disk mounted?"
	exchangeWords = "exchanged under the running server"
)

// mountedLocal is a cluster of unibusctl local, whose node n2 has its store on a disk of its own.
type mountedLocal struct {
	*cluster.LocalRunner
	t       *testing.T
	disk    *cluster.Disk // it stays mounted elsewhere
	point   string
	token   string
	buckets []string // their one replica is on n2
}

// startMountedLocal begins on the root disk, and moves the store as an operator does, which needs no command.
func startMountedLocal(t *testing.T) *mountedLocal {
	t.Helper()
	disk := cluster.NewDisk(t, t.TempDir())
	l := &mountedLocal{LocalRunner: cluster.NewLocalRunner(t), t: t, disk: disk}
	l.point = filepath.Join(l.Dir, "n2", "state")
	t.Cleanup(func() { _ = unix.Unmount(l.point, unix.MNT_DETACH) }) // the test may have done so
	t.Cleanup(func() { l.ctl(0, "local down") })
	l.ctl(0, "local up")
	l.ctl(0, "account add shop")
	l.ctl(0, "account grant shop admin")
	tokenFile := filepath.Join(l.Home, "token")
	l.ctl(0, "token create --account shop --out "+tokenFile)
	l.token = strings.TrimSpace(string(must(os.ReadFile(tokenFile))(t)))
	l.fillBuckets()
	l.ctl(0, "local down")
	check(t, run("cp", "-a", l.point+"/.", disk.Dir))
	check(t, os.RemoveAll(filepath.Join(l.point, "jetstream")))
	l.mount()
	l.ctl(0, "local up")
	return l
}

func (l *mountedLocal) mount() {
	l.t.Helper()
	check(l.t, unix.Mount(l.disk.Dir, l.point, "", unix.MS_BIND, ""))
}

// pathOnRootDisk returns the path of the unmounted point, from the root of its file system.
func (l *mountedLocal) pathOnRootDisk() string {
	found := must(exec.CommandContext(l.t.Context(), "findmnt", "-nro", "FSROOT,TARGET", "--target", l.point).Output())(l.t)
	root, target, _ := strings.Cut(strings.TrimSpace(string(found)), " ")
	return filepath.Join(root, strings.TrimPrefix(l.point, target))
}

func (l *mountedLocal) stopAndUnmount() {
	l.t.Helper()
	l.ctl(0, "local down")
	check(l.t, unix.Unmount(l.point, 0))
}

func (l *mountedLocal) tryCtl(code int, args string, words ...string) error {
	cmd := l.CLICommand(l.Home, strings.Fields(args)...)
	output, _ := cmd.CombinedOutput() // the exit code tells
	text := strings.Join(strings.Fields(string(output)), " ")
	isWanted := cmd.ProcessState.ExitCode() == code
	for _, word := range words {
		isWanted = isWanted && strings.Contains(text, word)
	}
	if !isWanted {
		return fmt.Errorf("unibusctl %s: %s, want %d and %q:\n%s", args, cmd.ProcessState, code, words, output)
	}
	return nil
}

func (l *mountedLocal) ctl(code int, args string, words ...string) {
	l.t.Helper()
	check(l.t, l.tryCtl(code, args, words...))
}

func (l *mountedLocal) waitForCtl(code int, args string, words ...string) {
	l.t.Helper()
	cluster.WaitFor(l.t, cluster.Patience, args, func() error { return l.tryCtl(code, args, words...) })
}

func (l *mountedLocal) server() cluster.Process { return l.Processes()["n2/nats"] }

// wantDiskAlert checks whether n2 exports the series that raises the critical alert for a refused disk.
func (l *mountedLocal) wantDiskAlert(want bool) {
	l.t.Helper()
	const series = `unibus_node_condition{alert="UnibusNodeFaulty",condition="disk_refused",peer="n2",severity="critical"} 1`
	response, err := http.Get(l.Describe().Nodes[1].AdminURL + "/metrics")
	check(l.t, err)
	defer func() { _ = response.Body.Close() }()
	if got := strings.Contains(string(must(io.ReadAll(response.Body))(l.t)), series); got != want {
		l.t.Errorf("n2 exports %s: %t, want %t", series, got, want)
	}
}

// inShop calls do with a new connection to n1.
func (l *mountedLocal) inShop(do func(context.Context, jetstream.JetStream) error) error {
	d := l.Describe()
	nc, err := nats.Connect(d.NATSURLs[0], nats.Token(l.token), nats.RootCAs(d.CA))
	if err != nil {
		return err
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(l.t.Context(), 3*time.Second)
	defer cancel()
	return do(ctx, must(jetstream.New(nc))(l.t))
}

func (l *mountedLocal) fillBuckets() {
	for i := range 6 {
		name := fmt.Sprint("b", i)
		cluster.WaitReady(l.t, cluster.Patience, "a bucket", func() error {
			return l.inShop(func(ctx context.Context, js jetstream.JetStream) error {
				kv, err := js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name})
				if err != nil {
					return err
				}
				return errorOf(kv.PutString(ctx, "k", "old"))
			})
		})
		if _, err := os.Stat(filepath.Join(l.point, "jetstream", "jetstream", "APP_shop", "streams", "KV_"+name)); err == nil {
			l.buckets = append(l.buckets, name)
		}
	}
	if len(l.buckets) == 0 {
		tier.GiveUp(l.t, "n2 has no bucket")
	}
}

func (l *mountedLocal) readKey(bucket string) error {
	return l.inShop(func(ctx context.Context, js jetstream.JetStream) error {
		kv, err := js.KeyValue(ctx, bucket)
		if err != nil {
			return err
		}
		return errorOf(kv.Get(ctx, "k"))
	})
}

func (l *mountedLocal) wantWholeBuckets() {
	l.t.Helper()
	l.ctl(0, "cluster gate --timeout 5m")
	for _, bucket := range l.buckets {
		cluster.WaitFor(l.t, cluster.Patience, "the key of "+bucket, func() error { return l.readKey(bucket) })
	}
}

// wantHeldAfterExchange expects that the server ends by itself, and starts only when the operator has seen the buckets named.
// present is a part of the description of the files that the node then finds.
func (l *mountedLocal) wantHeldAfterExchange(server cluster.Process, present string) {
	l.t.Helper()
	cluster.WaitFor(l.t, cluster.Patience, "the server's end", func() error {
		if server.Alive() {
			return errors.New("it runs")
		}
		return nil
	})
	l.waitForCtl(3, "status", exchangeWords, "unibusctl cluster accept-disk n2")
	l.ctl(0, "local down")
	l.ctl(3, "local up", exchangeWords)
	for _, bucket := range l.buckets {
		l.ctl(2, "cluster accept-disk n2", "shop/KV_"+bucket, present, "needs --yes")
	}
	if l.server().Alive() {
		l.t.Fatal("the server has started unasked")
	}
}

// A node without its disk serves no empty buckets, says why it is down, and starts by itself when the disk is mounted. A new disk in
// that place needs no command either.
func TestMissingDiskIsNoNewDisk(t *testing.T) {
	tier.Long(t, tier.Disk)
	l := startMountedLocal(t)
	l.stopAndUnmount()
	l.ctl(3, "local up", "n2", mountQuestion)
	l.waitForCtl(3, "status", mountQuestion, "unibusctl cluster accept-disk n2")
	l.ctl(1, "cluster check", mountQuestion)
	l.ctl(3, "cluster gate --timeout 5s", mountQuestion)
	if err := l.readKey(l.buckets[0]); err == nil || errors.Is(err, jetstream.ErrKeyNotFound) {
		t.Errorf("without its disk, the bucket answers: %v", err)
	}
	if made := must(os.ReadDir(l.point))(t); len(made) > 0 {
		t.Errorf("the node has made %v on the root disk", made)
	}
	l.wantDiskAlert(true)
	l.mount()
	l.wantWholeBuckets()
	l.wantDiskAlert(false)
	l.ctl(0, "local down")
	l.ctl(0, "local up")
	l.wantWholeBuckets()
	l.ctl(0, "cluster accept-disk n2", "nothing was changed")

	l.stopAndUnmount()
	l.disk = cluster.NewDisk(t, t.TempDir())
	l.mount()
	l.ctl(0, "local up")
	l.ctl(0, "cluster gate --timeout 5m")
}

// A disk that is mounted under a running server keeps its buckets, and so does one that is unmounted lazily.
func TestExchangedStoreKeepsItsBuckets(t *testing.T) {
	tier.Long(t, tier.Disk)
	l := startMountedLocal(t)
	l.stopAndUnmount()
	l.ctl(3, "local up", mountQuestion)
	l.ctl(0, "cluster accept-disk n2 --yes", l.point)
	l.ctl(0, "cluster gate --timeout 5m")

	server := l.server()
	l.mount()
	l.wantHeldAfterExchange(server, "finds now: /jetstream/jetstream of /dev/loop")
	l.ctl(0, "cluster accept-disk n2 --yes")
	l.wantWholeBuckets()

	server = l.server()
	check(t, unix.Unmount(l.point, unix.MNT_DETACH))
	l.wantHeldAfterExchange(server, "finds now: "+l.pathOnRootDisk())
	l.mount()
	l.ctl(0, "cluster accept-disk n2 --yes")
	l.wantWholeBuckets()
	l.ctl(0, "local restart n2")
	l.wantWholeBuckets()
}
