package bench

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// idleDuration is the length of each measurement of a cluster at rest.
const idleDuration = 30 * time.Second

// idleBaseline is the release whose processor time at rest this commit may exceed by a tenth.
const idleBaseline = olderRelease

// BenchmarkIdle compares a cluster at rest with one of idleBaseline, and with its
// nats-servers alone. Both clusters are measured at the same time, because what a wakeup
// costs depends on what else the machine does.
func BenchmarkIdle(b *testing.B) {
	t := table{os.Stdout}
	ours := newWorld(b, cluster.Options{})
	old := newWorld(b, cluster.Options{Bin: cluster.Released(b, idleBaseline)})
	t.head("At rest, %s in each round.", idleDuration)
	made := 0
	for _, rooms := range []int{0, 160} {
		for ; made < rooms; made++ {
			for _, w := range []*world{ours, old} {
				w.AddRoom(bus.RoomID(fmt.Sprintf("room-%d", made)), w.Admin, bus.RoomOptions{Durable: true})
			}
		}
		cluster.Wait(b.Context(), idleDuration) // until the work after a start is done
		var is, was []idleUsage
		var ratios []float64
		for range 3 {
			both := measureIdleUsage(idleDuration, ours, old)
			is = append(is, both[0])
			was = append(was, both[1])
			ratios = append(ratios, both[0].cpu()/both[1].cpu())
		}
		name := fmt.Sprintf("at rest with %d durable rooms", rooms)
		t.row(name+": this / "+idleBaseline, "<= 1.1", "%.2f (%.2f to %.2f)", median(ratios), slices.Min(ratios), slices.Max(ratios))
		t.row("  this build: servers / membership / auth services / checks of the store", "", "%s", medianIdleUsage(is))
		t.row("  "+idleBaseline, "", "%s", medianIdleUsage(was))
		for _, i := range ours.Nodes() {
			ours.Term(i, cluster.Authcallout, cluster.Membership)
		}
		cluster.Wait(b.Context(), 10*time.Second)
		t.row("  the servers alone", "", "%.0f ms/s", measureIdleUsage(idleDuration/2, ours)[0].cpu())
		for _, i := range ours.Nodes() {
			ours.StartNode(i)
		}
		ours.WaitHealthy(time.Minute)
	}
}

// idleUsage is what all nodes of a cluster use in a second: ms of processor time, and KiB written to
// disks.
type idleUsage struct{ servers, membership, callouts, checks, written float64 }

func (u idleUsage) cpu() float64 { return u.servers + u.membership + u.callouts + u.checks }

func (u idleUsage) String() string {
	return fmt.Sprintf("%.1f / %.1f / %.1f / %.2f ms/s, %.0f KiB/s", u.servers, u.membership, u.callouts, u.checks, u.written)
}

func medianIdleUsage(all []idleUsage) idleUsage {
	return slices.SortedFunc(slices.Values(all), func(a, b idleUsage) int { return cmp.Compare(a.cpu(), b.cpu()) })[len(all)/2]
}

// measureIdleUsage measures clusters for the same time.
func measureIdleUsage(d time.Duration, worlds ...*world) (out []idleUsage) {
	began := time.Now()
	for _, w := range worlds {
		out = append(out, w.usageSinceStart())
	}
	cluster.Wait(worlds[0].T.Context(), d)
	for i, w := range worlds {
		is, was, s := w.usageSinceStart(), out[i], time.Since(began).Seconds()
		out[i] = idleUsage{(is.servers - was.servers) / s, (is.membership - was.membership) / s, (is.callouts - was.callouts) / s, (is.checks - was.checks) / s, (is.written - was.written) / s}
	}
	return out
}

// usageSinceStart returns what the running processes have used since their start.
func (w *world) usageSinceStart() (r idleUsage) {
	w.T.Helper()
	for s, sum := range map[cluster.Service]*float64{cluster.NATS: &r.servers, cluster.Membership: &r.membership, cluster.Authcallout: &r.callouts, cluster.StoreCheck: &r.checks} {
		for _, i := range w.Nodes() {
			if !w.Alive(i, s) {
				continue
			}
			ms, err := processCPU(w.PID(i, s))
			if err != nil {
				w.T.Fatal(err)
			}
			*sum += ms
			r.written += kibWritten(w.PID(i, s))
		}
	}
	return r
}

// kibWritten returns how many KiB a process has written to disks, or 0 if it has
// ended.
func kibWritten(pid int) float64 {
	text, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "io"))
	for line := range bytes.Lines(text) {
		if n, ok := bytes.CutPrefix(line, []byte("write_bytes: ")); ok {
			bytes, _ := strconv.ParseFloat(string(n[:len(n)-1]), 64)
			return bytes / 1024
		}
	}
	return 0
}
