package accounts

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/tier"
)

// pairMessages are enough for an upload to a pair of replicas.
const pairMessages = 5000

// fillQuickly creates a stream with pairMessages, and a worker that has finished the first five.
func fillQuickly(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig) jetstream.Stream {
	t.Helper()
	made := fillStream(t, js, config, 0)
	_, err := made.CreateConsumer(t.Context(), workerConfig)
	noError(t, err)
	for n := 1; n <= pairMessages; n++ {
		_, err := js.PublishAsync(config.Name+".a", make([]byte, 1000))
		noError(t, err)
		if n%500 == 0 {
			<-js.PublishAsyncComplete()
		}
	}
	acknowledge(t, made, 5, 0)
	return made
}

// wantWhole wants a stream of fillQuickly open, and on so many nodes with its messages, its worker's position and one time of creation.
func (s *backupSite) wantWhole(t *testing.T, account, name string, replicas int, messages uint64) {
	t.Helper()
	js := s.enter(t, 1, account)
	survey := sys.AppSurvey{Conn: s.Sys(), IsSystem: true, Nodes: []string{"n1", "n2", "n3"}}
	eventually(t, "the replicas of "+name, func(ctx context.Context) error {
		stream, err := js.Stream(ctx, name)
		if err != nil {
			return err
		}
		info := stream.CachedInfo()
		if info.Config.Subjects[0] != name+".>" || strings.Contains(fmt.Sprint(info.Config.Metadata), "unibus") {
			return fmt.Errorf("it is not open: %+v", info.Config)
		}
		byNode, err := appstream.Holdings(ctx, survey, bus.AppAccount(account))
		whole := 0
		for node, streams := range byNode {
			held, isHeld := streams[name]
			if !isHeld {
				continue
			}
			isPlaced := slices.ContainsFunc(held.Consumers, func(c jsapi.ConsumerInfo) bool { return c.AckFloor.Stream == 5 })
			if held.State.Messages != messages || !held.Created.Equal(info.Created) || !isPlaced {
				return fmt.Errorf("%s has %+v of a stream that was created at %s", node, held, info.Created)
			}
			whole++
		}
		if whole != replicas {
			return fmt.Errorf("%d are whole: %w", whole, err)
		}
		return nil
	})
}

// startUntil starts a command, and returns when it has sent so many requests on a subject.
func (s *backupSite) startUntil(t *testing.T, js jetstream.JetStream, subject string, requests int, args []string) (*exec.Cmd, *bytes.Buffer) {
	t.Helper()
	seen, err := js.Conn().SubscribeSync(subject)
	noError(t, err)
	noError(t, js.Conn().Flush())
	output := &bytes.Buffer{}
	cmd := s.CLICommand(nil, args...)
	cmd.Stdout, cmd.Stderr = output, output
	noError(t, cmd.Start())
	for range requests {
		if _, err := seen.NextMsg(2 * time.Minute); err != nil {
			t.Fatalf("no request on %s: %v: %s", subject, cmd.Wait(), output)
		}
	}
	noError(t, seen.Unsubscribe())
	return cmd, output
}

// Streams with many messages are handed over, whatever their own replicas, and can be scaled afterwards. One whose account has no room
// for that is written all the same.
func TestLargeStreamsAreHandedOver(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop", "tight disk=8MB")
	shop, tight := s.enter(t, 1, "shop"), s.enter(t, 1, "tight")
	lonely := jetstream.ConsumerConfig{Durable: "lonely", Replicas: 1}
	for name, replicas := range map[string]int{"ONE": 1, "TWO": 2, "THREE": 3} {
		_, err := fillQuickly(t, shop, jetstream.StreamConfig{Name: name, Replicas: replicas}).CreateConsumer(t.Context(), lonely)
		noError(t, err)
	}
	fillQuickly(t, shop, jetstream.StreamConfig{Name: "INTEREST", Retention: jetstream.InterestPolicy})
	fillQuickly(t, tight, jetstream.StreamConfig{Name: "FULL"})
	s.mustCreate(t, "large.backup")
	for _, name := range []string{"ONE", "TWO", "THREE", "INTEREST"} {
		noError(t, shop.DeleteStream(t.Context(), name))
	}
	noError(t, tight.DeleteStream(t.Context(), "FULL"))

	restore, output := s.startUntil(t, shop, "$JS.API.STREAM.LEADER.STEPDOWN.*", 4, s.restore("large.backup", "--account", "shop"))
	if err := restore.Wait(); err != nil || strings.Contains(output.String(), "slowly") {
		t.Fatalf("%v: %s", err, output)
	}
	s.wantWhole(t, "shop", "INTEREST", 1, pairMessages-5)
	for name, replicas := range map[string]int{"ONE": 1, "TWO": 2, "THREE": 3} {
		s.wantWhole(t, "shop", name, replicas, pairMessages)
		_, err := shop.CreateConsumer(t.Context(), name, lonely)
		noError(t, err)
		for _, replicas := range []int{1, 3} {
			eventually(t, "other replicas", func(ctx context.Context) error {
				_, err := shop.UpdateStream(ctx, jetstream.StreamConfig{Name: name, Subjects: []string{name + ".>"}, Replicas: replicas})
				return err
			})
			s.wantWhole(t, "shop", name, replicas, pairMessages)
		}
	}
	s.want(t, 0, s.restore("large.backup", "--account", "tight"), "no room for a second replica")
	s.wantWhole(t, "tight", "FULL", 1, pairMessages)
}

// handoverSteps are the requests after which a fault strikes the restore or the move of the stream LOG.
var handoverSteps = []struct {
	name, subject string
	requests      int
}{
	{"the upload", "$JS.SNAPSHOT.RESTORE.LOG.*", 5},
	{"the follower's copy", "$JS.API.STREAM.UPDATE.LOG", 1},
	{"the step down", "$JS.API.STREAM.LEADER.STEPDOWN.LOG", 1},
	{"the end of the pair", "$JS.API.STREAM.UPDATE.LOG", 2},
}

// A restore or move that is killed at any step of a handover can be repeated. The restore keeps a stream that has all its messages.
func TestKilledHandoverIsRepeated(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	site := startBackupSite(t, "shop")
	s := startCopySite(t, site, "shop", filepath.Join(site.Bin, "nats-server"), 1)
	fillQuickly(t, s.old, jetstream.StreamConfig{Name: "LOG"})
	killAt := func(step int, args []string) {
		at := handoverSteps[step]
		t.Log("killing it at", at.name)
		cmd, _ := s.startUntil(t, s.here, at.subject, at.requests, args)
		noError(t, cmd.Process.Kill())
		_ = cmd.Wait() // it was killed
		if step > 0 {
			return
		}
		eventually(t, "the servers to give the upload up", func(ctx context.Context) error {
			stream, err := s.here.Stream(ctx, "LOG")
			if err == nil && stream.CachedInfo().Cluster.Leader != "" {
				err = fmt.Errorf("%+v", stream.CachedInfo())
			}
			return err
		})
	}
	killAt(0, s.args("copy", "--final"))
	killAt(2, s.args("copy", "--final"))
	s.migrate("copy --final", 0)
	s.wantWhole(t, "shop", "LOG", 3, pairMessages)
	s.mustCreate(t, "log.backup")
	restore := s.restore("log.backup", "--account", "shop", "--stream", "LOG", "--replace-empty")
	for step, want := range []string{"written, read back", "there already", "there already", "there already"} {
		noError(t, s.here.DeleteStream(t.Context(), "LOG"))
		killAt(step, restore)
		s.want(t, 0, restore, want)
		s.wantWhole(t, "shop", "LOG", 3, pairMessages)
	}
}

// One restore succeeds although a node of the pair dies.
func TestHandoverWithoutANode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	fillQuickly(t, s.enter(t, 1, "shop"), jetstream.StreamConfig{Name: "LOG", Replicas: 3})
	s.mustCreate(t, "log.backup")
	for _, at := range handoverSteps[:3] {
		shop := s.enter(t, 1, "shop")
		noError(t, shop.DeleteStream(t.Context(), "LOG"))
		restore, output := s.startUntil(t, shop, at.subject, at.requests, s.restore("log.backup", "--account", "shop"))
		lost := 1
		if _, err := os.Stat(filepath.Join(s.StoreDir(1), "jetstream", "APP_shop", "streams", "LOG")); err != nil {
			lost = 2
		}
		s.Kill(lost)
		if err := restore.Wait(); err != nil || !strings.Contains(output.String(), "it has 2 of its 3 replicas") {
			t.Fatalf("n%d has died at %s: %v\n%s", lost, at.name, err, output)
		}
		t.Log(output)
		s.StartNode(lost)
		s.WaitHealthy(2 * time.Minute)
		s.wantWhole(t, "shop", "LOG", 3, pairMessages)
	}
}

// A follower that lacks a message does not become the only replica, also if its stream removes messages by itself.
func TestShortFollowerIsCaught(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	shop := s.enter(t, 1, "shop")
	for _, config := range []jetstream.StreamConfig{
		{Name: "AGING", Replicas: 3, MaxAge: time.Hour},
		{Name: "JOBS", Replicas: 3, Retention: jetstream.WorkQueuePolicy},
		{Name: "INTEREST", Replicas: 3, Retention: jetstream.InterestPolicy},
	} {
		made := fillQuickly(t, shop, config)
		file := config.Name + ".backup"
		s.mustCreate(t, file)
		before, err := made.Info(t.Context())
		noError(t, err)
		noError(t, shop.DeleteStream(t.Context(), config.Name))
		restore, output := s.startUntil(t, shop, "$JS.API.STREAM.UPDATE."+config.Name, 1, s.restore(file, "--account", "shop", "--stream", config.Name))
		noError(t, restore.Process.Signal(syscall.SIGSTOP)) // it has counted the uploader's messages
		eventually(t, "the loss of a message", func(ctx context.Context) error { return made.DeleteMsg(ctx, 100) })
		noError(t, restore.Process.Signal(syscall.SIGCONT))
		if err := restore.Wait(); err != nil || !strings.Contains(output.String(), "lacks 1 of its messages; trying again") {
			t.Fatalf("%v: %s", err, output)
		}
		s.wantWhole(t, "shop", config.Name, 3, before.State.Msgs)
	}
}

// Messages that expire during a handover are no loss.
func TestExpiringStreamIsHandedOver(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	shop := s.enter(t, 1, "shop")
	fillQuickly(t, shop, jetstream.StreamConfig{Name: "LOG", Replicas: 3, AllowMsgTTL: true})
	for n := range 1200 {
		_, err := shop.PublishAsync("LOG.brief", nil, jetstream.WithMsgTTL(time.Duration(1+n/10)*time.Second))
		noError(t, err)
	}
	<-shop.PublishAsyncComplete()
	s.mustCreate(t, "log.backup")
	noError(t, shop.DeleteStream(t.Context(), "LOG"))
	restore, output := s.startUntil(t, shop, "$JS.API.STREAM.UPDATE.LOG", 1, s.restore("log.backup", "--account", "shop"))
	noError(t, restore.Process.Signal(syscall.SIGSTOP))
	var first uint64
	eventually(t, "messages to expire", func(ctx context.Context) error {
		stream, err := shop.Stream(ctx, "LOG")
		if err != nil {
			return err
		}
		left := stream.CachedInfo().State.Msgs
		if first = cmp.Or(first, left); left+20 > first {
			return fmt.Errorf("%d are left", left)
		}
		return nil
	})
	noError(t, restore.Process.Signal(syscall.SIGCONT))
	if err := restore.Wait(); err != nil || strings.Contains(output.String(), "trying again") {
		t.Fatalf("%v: %s", err, output)
	}
}

// A server that has just started deletes the consumers of an upload, as after the loss of a cluster. The restore ends with them all the same.
func TestUploadOutlastsTheSearchForOrphans(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const fillers = 100_000
	s := startBackupSite(t, "shop")
	shop := s.enter(t, 1, "shop")
	fillQuickly(t, shop, jetstream.StreamConfig{Name: "LOG", Replicas: 3})
	for n := 1; n <= fillers; n++ {
		_, err := shop.PublishAsync("LOG.a", make([]byte, 1000))
		noError(t, err)
		if n%500 == 0 {
			<-shop.PublishAsyncComplete()
		}
	}
	s.mustCreate(t, "log.backup")
	noError(t, shop.DeleteStream(t.Context(), "LOG"))
	for node := 1; node <= 3; node++ {
		s.Kill(node)
	}
	for node := 1; node <= 3; node++ {
		s.StartNode(node)
	}
	s.WaitHealthy(2 * time.Minute)
	shop = s.enter(t, 1, "shop")
	const chunkSubject = "$JS.SNAPSHOT.RESTORE.LOG.*"
	restore, output := s.startUntil(t, shop, chunkSubject, 5, s.restore("log.backup", "--account", "shop"))
	// A slow link: a few chunks each second, until the servers have searched.
	for end, tick := time.Now().Add(35*time.Second), time.Tick(time.Second); time.Now().Before(end); {
		noError(t, restore.Process.Signal(syscall.SIGSTOP))
		<-tick
		chunks, err := shop.Conn().SubscribeSync(chunkSubject)
		noError(t, cmp.Or(err, shop.Conn().Flush(), restore.Process.Signal(syscall.SIGCONT)))
		_, _ = chunks.NextMsg(time.Second) // the output shows if the upload has ended too early
		noError(t, chunks.Unsubscribe())
	}
	if err := restore.Wait(); err != nil || !strings.Contains(output.String(), "a server deleted the consumer") {
		t.Fatalf("%v: %s", err, output)
	}
	s.wantWhole(t, "shop", "LOG", 3, pairMessages+fillers)
}
