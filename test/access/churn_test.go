package access

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// churnWorld is a cluster on which users, members, rooms, connections and files come and go.
type churnWorld struct {
	*world
	admin   *sdk.Client
	team    []*team.Person
	apis    []*sdk.Client              // of the team
	rounds  map[string]*atomic.Int64   // number of finished rounds, by kind
	samples map[string][]resourceUsage // by program, one entry per minute
}

// resourceUsage is the peak memory and open-file count among the processes of one program.
type resourceUsage struct {
	mib   float64
	files int
}

// For twelve minutes users, members, rooms, connections and files come and go. No process may need more and more memory
// or open files.
func TestShortChurn(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	testChurn(t, 12*time.Minute)
}

// What TestShortChurn checks also holds for an hour, or for the time in UNIBUS_CHURN_FOR.
func TestChurn(t *testing.T) {
	tier.Long(t, tier.Rotation)
	t.Parallel()
	length := durationFromEnv(t, "UNIBUS_CHURN_FOR", time.Hour)
	if length < 3*time.Minute {
		t.Fatalf("UNIBUS_CHURN_FOR is %s: want at least 3m", length)
	}
	testChurn(t, length)
}

func testChurn(t *testing.T, length time.Duration) {
	c := &churnWorld{world: newWorld(t, cluster.Options{}), rounds: map[string]*atomic.Int64{}, samples: map[string][]resourceUsage{}}
	c.admin = c.SDK(t, c.Admin)
	c.AddRoom("talk", c.Admin, bus.RoomOptions{})
	c.AddRoom("log", c.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 64 << 20}})
	for n := range 12 {
		p := c.AddUser(fmt.Sprintf("team-%d", n))
		c.team, c.apis = append(c.team, p), append(c.apis, c.SDK(t, p))
		c.Join("talk", p, bus.Writer)
		c.Join("log", p, bus.Writer)
	}
	working, stop := context.WithTimeout(t.Context(), length)
	defer stop()
	var all sync.WaitGroup
	for kind, round := range map[string]func(context.Context, int) error{
		"users": c.cycleUser, "members": c.cycleMember, "rooms": c.cycleRoom, "connections": c.cycleConnection, "files": c.cycleFile,
	} {
		done := new(atomic.Int64)
		c.rounds[kind] = done
		all.Go(func() {
			for n := 0; working.Err() == nil; n++ {
				bound, cancel := context.WithTimeout(context.WithoutCancel(working), 30*time.Second)
				if err := round(bound, n); err != nil {
					t.Errorf("%s, round %d: %v", kind, n, err)
				}
				cancel()
				done.Add(1)
				cluster.Wait(working, 500*time.Millisecond)
			}
		})
	}
	for minute := 1; working.Err() == nil; minute++ {
		cluster.Wait(working, time.Minute)
		c.sampleUsage(t, minute)
	}
	all.Wait()
	c.WaitHealthy(time.Minute)
	c.wantStableUsage(t)
}

// cycleUser registers a user, who connects and is revoked.
func (c *churnWorld) cycleUser(ctx context.Context, n int) error {
	p := team.NewPerson(c.T, "guest")
	handle := bus.Handle(fmt.Sprintf("guest-%d", n))
	if _, err := c.admin.AddUser(ctx, p.Key(), handle, bus.Member); err != nil {
		return err
	}
	if v, err := c.TryLogin(1+n%3, p); v != team.LoginAccepted {
		return errors.Join(fmt.Errorf("n%d: %s", 1+n%3, v), err)
	}
	_, err := c.admin.RevokeUser(ctx, string(handle), false)
	return err
}

// cycleMember removes a member and adds them again.
func (c *churnWorld) cycleMember(ctx context.Context, n int) error {
	p := c.team[n%4] // the other members connect meanwhile
	if _, err := c.admin.RemoveMember(ctx, "talk", p.Name); err != nil {
		return err
	}
	_, err := c.admin.SetMember(ctx, "talk", p.Name, bus.Writer)
	return err
}

// cycleRoom creates a durable room and archives it with its messages.
func (c *churnWorld) cycleRoom(ctx context.Context, n int) error {
	id := bus.RoomID(fmt.Sprintf("room-%d", n))
	if _, err := c.admin.CreateRoom(ctx, bus.NewRoom{Room: id, Durable: n%4 == 0}); err != nil {
		return err
	}
	_, err := c.admin.ArchiveRoom(ctx, id, true)
	return err
}

// cycleConnection connects a member, who publishes in both rooms.
func (c *churnWorld) cycleConnection(ctx context.Context, n int) error {
	who := 4 + n%8
	conn, err := sdk.Dial(ctx, sdk.DialConfig{
		URLs: []string{c.NATSURL(1 + n%3)}, TLS: c.TLSConfig, Identity: c.team[who],
		API: c.apis[who], Name: "churn",
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, id := range []bus.RoomID{"talk", "log"} {
		room, err := conn.Room(ctx, id)
		if err != nil {
			return err
		}
		for range 20 {
			if _, err := room.Publish(ctx, "work", make([]byte, 2000)); err != nil {
				return err
			}
		}
	}
	return nil
}

// cycleFile stores a file and deletes it.
func (c *churnWorld) cycleFile(ctx context.Context, n int) error {
	name := bus.BlobName(fmt.Sprintf("file-%d", n))
	if _, err := c.admin.PutBlob(ctx, "talk", name, strings.NewReader(strings.Repeat("x", 300_000)), sdk.BlobOptions{}); err != nil {
		return err
	}
	_, err := c.admin.DeleteBlob(ctx, "talk", name)
	return err
}

// sampleUsage logs and records the current resource usage of the processes.
func (c *churnWorld) sampleUsage(t *testing.T, minute int) {
	text := fmt.Sprintf("minute %d:", minute)
	for _, s := range cluster.Services() {
		var maxFaults resourceUsage
		for _, i := range c.Nodes() {
			pid := c.PID(i, s)
			kib, err := cluster.ProcessMemoryKiB(pid, "VmRSS")
			if err != nil {
				t.Fatal(err)
			}
			files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
			if err != nil {
				t.Fatal(err)
			}
			maxFaults = resourceUsage{max(maxFaults.mib, float64(kib)/1024), max(maxFaults.files, len(files))}
		}
		c.samples[string(s)] = append(c.samples[string(s)], maxFaults)
		text += fmt.Sprintf(" %s %.0f MiB and %d open files,", s, maxFaults.mib, maxFaults.files)
	}
	for kind, n := range c.rounds {
		text += fmt.Sprintf(" %d %s", n.Load(), kind)
	}
	t.Log(text)
}

// wantStableUsage compares the last third with the middle one. The records of former users and
// rooms stay for ever, so a little growth is right.
func (c *churnWorld) wantStableUsage(t *testing.T) {
	for program, all := range c.samples {
		third := len(all) / 3
		typical := func(part []resourceUsage) (mib float64, files int) {
			part = slices.Clone(part)
			slices.SortFunc(part, func(a, b resourceUsage) int { return int(a.mib*100 - b.mib*100) })
			mib = part[len(part)/2].mib
			slices.SortFunc(part, func(a, b resourceUsage) int { return a.files - b.files })
			return mib, part[len(part)/2].files
		}
		wasMiB, wasFiles := typical(all[third : 2*third])
		isMiB, isFiles := typical(all[2*third:])
		t.Logf("%s: %.0f MiB and %d files, then %.0f MiB and %d files", program, wasMiB, wasFiles, isMiB, isFiles)
		if isMiB > 1.2*wasMiB+8 || isFiles > wasFiles+wasFiles/5+5 {
			t.Errorf("%s needs more and more", program)
		}
	}
}
