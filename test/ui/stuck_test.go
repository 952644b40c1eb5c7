package ui

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// stuckSuite has an account in which bob has full access. alice is an admin without access to it.
type stuckSuite struct {
	*uiSuite
	js jetstream.JetStream
}

// A user finds the message that blocks a consumer and skips it, in the CLI and in a browser. The terminal prompts for tokens
// and hooks share the cluster.
func TestStuckConsumersAndPrompts(t *testing.T) {
	tier.Long(t)
	s := &stuckSuite{uiSuite: newUISuite(t, cluster.Options{Accounts: []string{"shop"}})}
	s.runAs(t, s.alice, "account", "grant", "shop", "bob")
	var err error
	s.js, err = jetstream.New(s.connectToAccount(t, 1, s.bob, "worker"), jetstream.WithDefaultTimeout(cluster.Patience))
	noFailure(t, err)

	// Create these first, because a consumer is only reported as ahead after a minute.
	s.addStream(t, "SHORT", jetstream.LimitsPolicy)
	s.publish(t, "SHORT", "aa")
	for name, start := range map[string]uint64{"beyond": 500, "next": 3} {
		s.addConsumer(t, "SHORT", jetstream.ConsumerConfig{Durable: name, DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: start})
	}
	for _, retention := range []jetstream.RetentionPolicy{jetstream.LimitsPolicy, jetstream.InterestPolicy, jetstream.WorkQueuePolicy} {
		t.Run(retention.String(), func(t *testing.T) { s.checkSkipAffectsOneMessage(t, retention) })
	}
	t.Run("misleading ack floor", s.checkMisleadingAckFloor)
	t.Run("guards", s.checkSkipGuards)
	t.Run("token prompts", s.checkTokenPrompts)
	t.Run("hook secrets", s.checkHookSecrets)
	t.Run("ahead", s.checkAhead)
	s.checkSkipInBrowser(t)
}

func (s *stuckSuite) addStream(t *testing.T, name string, retention jetstream.RetentionPolicy) jetstream.Stream {
	stream, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{name + ".*"}, Retention: retention, Replicas: 3})
	noFailure(t, err)
	return stream
}

func (s *stuckSuite) addConsumer(t *testing.T, stream string, config jetstream.ConsumerConfig) jetstream.Consumer {
	config.AckWait = time.Hour
	consumer, err := s.js.CreateConsumer(t.Context(), stream, config)
	noFailure(t, err)
	return consumer
}

// publish stores one message for each letter, on the subject STREAM.LETTER.
func (s *stuckSuite) publish(t *testing.T, stream, letters string) {
	for _, letter := range letters {
		_, err := s.js.Publish(t.Context(), stream+"."+string(letter), []byte(markup))
		noFailure(t, err)
	}
}

// wantDeliveries fetches messages without acknowledging them, and checks their stream sequences.
func wantDeliveries(t *testing.T, consumer jetstream.Consumer, want ...uint64) (messages []jetstream.Msg) {
	t.Helper()
	var got []uint64
	for range want {
		m, err := consumer.Next()
		noFailure(t, err)
		meta, err := m.Metadata()
		noFailure(t, err)
		messages, got = append(messages, m), append(got, meta.Sequence.Stream)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("delivered %v, want %v", got, want)
	}
	return messages
}

// wantPiped runs unibusctl without a terminal, and checks its exit code and output as wantOutput does.
func (u *uiSuite) wantPiped(t *testing.T, p *team.Person, line string, code int, texts ...string) string {
	t.Helper()
	r := u.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": p.SeedFile(t)}, nil, strings.Fields(line)...)
	wantOutput(t, line, r, code, texts)
	return r.Stdout + r.Stderr
}

func (s *stuckSuite) checkSkipAffectsOneMessage(t *testing.T, retention jetstream.RetentionPolicy) {
	name := retention.String()
	stream := s.addStream(t, name, retention)
	billing := s.addConsumer(t, name, jetstream.ConsumerConfig{Durable: "billing", FilterSubjects: []string{name + ".c", name + ".b"}})
	otherFilters, otherWants := []string{name + ".a", name + ".b"}, []uint64{1, 2, 4, 5}
	if retention == jetstream.WorkQueuePolicy { // its consumers can't overlap
		otherFilters, otherWants = otherFilters[:1], []uint64{1, 5}
	}
	other := s.addConsumer(t, name, jetstream.ConsumerConfig{Durable: "other", FilterSubjects: otherFilters})
	s.publish(t, name, "abcbacc")
	held := wantDeliveries(t, billing, 2, 3, 4, 6)

	skip := "consumer skip shop/" + name + " billing "
	s.wantPiped(t, s.bob, "consumer show shop/"+name+" billing", 0, "Message: 2 ", markup, skip+"2")
	s.wantPiped(t, s.bob, skip+"2", 2, "needs --yes")
	s.wantPiped(t, s.bob, skip+"5 --yes", 1, "doesn't match the filter")
	s.wantPiped(t, s.bob, skip+"7 --yes", 1, "hasn't delivered")
	output := s.wantPiped(t, s.bob, skip+"3 --yes", 0, "now has 3 unacknowledged")
	deletes := retention != jetstream.LimitsPolicy
	if strings.Contains(output, "permanently delete") != deletes {
		t.Errorf("wrong warning: %s", output)
	}
	cluster.WaitFor(t, consoleTimeout, "only the skipped message to be affected", func() error {
		for seq := uint64(1); seq <= 7; seq++ {
			var want error
			if deletes && seq == 3 {
				want = jetstream.ErrMsgNotFound
			}
			if _, err := stream.GetMsg(t.Context(), seq); !errors.Is(err, want) {
				return errors.Join(fmt.Errorf("message %d is in the wrong state", seq), err)
			}
		}
		return nil
	})
	s.wantPiped(t, s.bob, skip+"3 --yes", 1)

	// A new leader has only the replicated state.
	_, err := s.js.Conn().Request("$JS.API.CONSUMER.LEADER.STEPDOWN."+name+".billing", nil, cluster.Patience)
	noFailure(t, err)
	oldLeader := billing.CachedInfo().Cluster.Leader
	cluster.WaitFor(t, consoleTimeout, "a new leader", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		info, err := billing.Info(ctx)
		if err == nil && (info.Cluster.Leader == oldLeader || info.Cluster.Leader == "") {
			return errors.New("there is none yet")
		}
		return err
	})
	for _, m := range held {
		cluster.WaitFor(t, consoleTimeout, "a nak", func() error {
			_, err := s.js.Conn().Request(m.Reply(), []byte("-NAK"), 2*time.Second)
			return err
		})
	}
	wantDeliveries(t, billing, 2, 4, 6, 7)
	s.wantPiped(t, s.bob, skip+"2 --yes", 0)
	s.wantPiped(t, s.bob, "consumer show shop/"+name+" billing", 0, "Message: 4 ")
	wantDeliveries(t, other, otherWants...)
}

// checkMisleadingAckFloor covers consumers that aren't waiting on the first message above their ack floor.
func (s *stuckSuite) checkMisleadingAckFloor(t *testing.T) {
	s.addStream(t, "LATE", jetstream.LimitsPolicy)
	s.publish(t, "LATE", "aa")
	consumers := map[string]jetstream.Consumer{}
	for _, config := range []jetstream.ConsumerConfig{
		{Durable: "new", DeliverPolicy: jetstream.DeliverNewPolicy},
		{Durable: "seq", DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: 3},
		{Durable: "time", DeliverPolicy: jetstream.DeliverByStartTimePolicy, OptStartTime: new(time.Now())},
	} {
		consumers[config.Durable] = s.addConsumer(t, "LATE", config)
	}
	s.publish(t, "LATE", "aa")
	for name, consumer := range consumers {
		wantDeliveries(t, consumer, 3, 4)
		s.wantPiped(t, s.bob, "consumer show shop/LATE "+name, 0, "Message: 3 ")
	}
	for name, limit := range map[string]int{"serial": 1, "parallel": 10} {
		consumer := s.addConsumer(t, "LATE", jetstream.ConsumerConfig{Durable: name, MaxDeliver: 2, MaxAckPending: limit})
		for range 2 {
			_, err := s.js.Conn().Request(wantDeliveries(t, consumer, 1)[0].Reply(), []byte("-NAK"), cluster.Patience)
			noFailure(t, err)
		}
		wantDeliveries(t, consumer, 2)
	}
	s.wantPiped(t, s.bob, "consumer show shop/LATE serial", 0, "Message: 2 ", "!later message")
	s.wantPiped(t, s.bob, "consumer show shop/LATE parallel", 0, "may be waiting on a later message")
	s.wantPiped(t, s.bob, "consumer skip shop/LATE parallel 1 --yes", 1, "a different message", "wasn't waiting on it")
	s.wantPiped(t, s.bob, "consumer skip shop/LATE parallel 2 --yes", 0, "now has 0")
}

func (s *stuckSuite) checkSkipGuards(t *testing.T) {
	s.addStream(t, "MAIL", jetstream.InterestPolicy)
	batch := s.addConsumer(t, "MAIL", jetstream.ConsumerConfig{Durable: "batch", AckPolicy: jetstream.AckAllPolicy})
	sender := s.addConsumer(t, "MAIL", jetstream.ConsumerConfig{Durable: "sender"})
	s.publish(t, "MAIL", "aa")
	wantDeliveries(t, batch, 1, 2)
	wantDeliveries(t, sender, 1, 2)
	s.wantPiped(t, s.bob, "consumer skip shop/MAIL batch 2 --yes", 1, "needs explicit acks")
	s.wantPiped(t, s.bob, "consumer show shop/MAIL typo", 1, "no such consumer")
	s.wantPiped(t, s.bob, "consumer show MAIL sender", 2, "with its account")
	s.wantPiped(t, s.bob, "consumer skip shop/MAIL sender 0", 2, "sequence number")

	const show, skip = "consumer show shop/MAIL sender", "consumer skip shop/MAIL sender 1"
	s.wantPiped(t, s.alice, show, 1, "only for users with a grant")
	reader, worker := s.RegisterViaAPI(t, "reader", bus.Member), s.RegisterViaAPI(t, "worker", bus.Member)
	s.runAs(t, s.alice, "account", "grant", "shop", "reader", "--full", "--allow-publish", "$JS.API.>")
	s.wantPiped(t, reader, show, 0, "Message: 1 ", "You can't skip")
	s.wantPiped(t, reader, skip+" --yes", 1, "$JS.ACK.MAIL.sender")
	s.runAs(t, s.alice, "account", "grant", "shop", "worker", "--preset", "consume:MAIL/sender", "--private-inbox")
	s.wantPiped(t, worker, show, 0, "Unacked: 2", "you need permission", "!Payload")
	s.runAs(t, s.alice, "account", "grant", "shop", "worker", "--allow-publish", "$JS.API.STREAM.MSG.GET.MAIL")

	s.wantAtTerminal(t, worker, show, "", 0, "Message: 1 ")
	s.wantAtTerminal(t, worker, skip, "n", 1, "permanently delete", "consumer show --json shop/MAIL sender 1", "nothing was changed")
	var saved struct{ Message struct{ Data []byte } }
	noFailure(t, json.Unmarshal([]byte(s.runAs(t, worker, "consumer", "show", "--json", "shop/MAIL", "sender", "1")), &saved))
	if string(saved.Message.Data) != markup {
		t.Errorf("saved %q", saved.Message.Data)
	}
	s.wantAtTerminal(t, worker, skip, "y", 0, "now has 1 unacknowledged")
}

func (s *stuckSuite) checkAhead(t *testing.T) {
	s.wantPiped(t, s.bob, "consumer show shop/SHORT beyond", 0, "up to sequence 499")
	s.wantPiped(t, s.bob, "consumer show shop/SHORT next", 0, "!ahead")
	cluster.WaitFor(t, 3*time.Minute, "the condition ahead", func() error {
		if list := s.runAs(t, s.alice, "consumer", "list", "shop/SHORT"); !strings.Contains(list, "ahead") {
			return errors.New(list)
		}
		return nil
	})
	s.wantAtTerminal(t, s.alice, "stream show shop/SHORT", "", 0, "beyond ahead", "next idle", "consumer show shop/SHORT beyond")
	s.wantPiped(t, s.bob, "status --json", 0, "consumer_ahead")
}

func (s *stuckSuite) checkSkipInBrowser(t *testing.T) {
	s.addStream(t, "JOBS", jetstream.WorkQueuePolicy)
	consumer := s.addConsumer(t, "JOBS", jetstream.ConsumerConfig{Durable: "resize", MaxAckPending: 1})
	s.publish(t, "JOBS", "ab")
	wantDeliveries(t, consumer, 1)
	page, _ := s.page(t, s.bob)
	downloads := t.TempDir()
	page.SetDownloadDir(downloads)
	c := inFront(t, page)
	c.visit("accounts/shop/SHORT", "beyond")
	c.wantTexts("#account-consumers tbody th", "beyond ahead", "next")
	c.visit("accounts/shop/JOBS", "Show message")
	c.click("#unacked-show")
	c.see("Message 1 on JOBS.a")
	c.click("#unacked summary")
	c.wantMarkupAsText("#unacked pre")
	s.screenshot(page, "unacked", 1000)

	earlier := dict{"account": "shop", "stream": "JOBS", "consumer": "resize", "seq": 1, "created_at": time.Now().Add(-time.Hour)}
	if got := c.try("skip", earlier); got != string(bus.Conflict) {
		t.Errorf("a skip meant for an earlier consumer with the same name: %s", got)
	}
	c.click("#unacked-skip")
	c.see("it will permanently delete the message")
	c.click("#unacked-save")
	cluster.WaitFor(t, consoleTimeout, "the download", func() error {
		var saved struct{ Data []byte }
		text, err := os.ReadFile(filepath.Join(downloads, "message-1.json"))
		if err == nil && (json.Unmarshal(text, &saved) != nil || string(saved.Data) != markup) {
			return fmt.Errorf("got %s", text)
		}
		return err
	})
	c.confirm()
	c.see("Skipped message 1.")
	wantDeliveries(t, consumer, 2)
	c.click("#unacked-show")
	c.see("Message 2 on JOBS.b")
}
