package rooms

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

const leakedPassword = "correct-horse-battery-staple"

// The servers also keep deleted messages in their replication logs. These bytes must be gone by the time that
// the API promised.
func (r *roomsWorld) testDeletedMessageIsErasedFromDisk(t *testing.T) {
	cluster.RequireFull(t)
	if r.eraseDeadline.IsZero() {
		t.Skip("the subtest that deletes the message has not run")
	}
	cluster.WaitWithin(t, time.Until(r.eraseDeadline), "the bytes to be gone from all files", func() error {
		return errors.Join(checkFilesLackText(r.NodeDir(1), "", leakedPassword),
			checkFilesLackText(r.NodeDir(2), "", leakedPassword), checkFilesLackText(r.NodeDir(3), "", leakedPassword))
	})
}

// A client repeats a slow request on another node, so two deletions of one message can overlap. Neither may then report
// that the message doesn't exist.
func (r *roomsWorld) testOverlappingDeletionsAllSucceed(t *testing.T) {
	const messages, clients = 10, 4
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "twice", "durable": true})
	room := r.OpenRoom(t, r.Admin, "twice")
	for range messages {
		if _, err := room.Publish(t.Context(), "x", []byte("a mistake")); err != nil {
			t.Fatal(err)
		}
	}

	var deletions sync.WaitGroup
	for range clients {
		api := r.SDK(t, r.Admin)
		deletions.Go(func() {
			for seq := uint64(1); seq <= messages; seq++ {
				if _, err := api.DeleteMessage(t.Context(), "twice", seq); err != nil {
					t.Errorf("deleting message %d: %v", seq, err)
				}
			}
		})
	}
	deletions.Wait()
}

// No node may return a deleted message, and no file of the room may contain it. A subscriber must not report
// it as lost.
func (r *roomsWorld) testDeletedMessageIsNotDelivered(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "leak", "durable": true})
	for name, role := range map[string]bus.RoomRole{"alice": bus.Writer, "mallory": bus.Writer, "bob": bus.Reader} {
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/leak/members/"+name, jsonObject{"role": role})
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice, bob := r.OpenRoom(t, r.Alice, "leak"), r.OpenRoom(t, r.Bob, "leak")
	say := func(text string) {
		t.Helper()
		if _, err := alice.Publish(ctx, "x", []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	for _, text := range []string{"1", "2", leakedPassword, "4", leakedPassword + "!"} {
		say(text)
	}
	// Only the sender, an owner and an admin may delete a message. A non-member gets NotFound.
	r.As(r.mallory).Want(t, http.StatusForbidden, "DELETE", "/v1/rooms/leak/messages/3", nil)
	r.As(r.Bob).Want(t, http.StatusForbidden, "DELETE", "/v1/rooms/leak/messages/3", nil)
	r.As(r.Add(t, "outsider")).Want(t, http.StatusNotFound, "DELETE", "/v1/rooms/leak/messages/3", nil)
	r.As(r.Alice).Want(t, http.StatusNotFound, "DELETE", "/v1/rooms/leak/messages/99", nil)
	first := r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/leak/messages/3", nil).Change(t)
	if first.Already || first.GoneBy == nil || !first.GoneBy.After(time.Now()) {
		t.Errorf("hidden by its sender: %+v", first)
	}
	if again := r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/leak/messages/3",
		nil).Change(t); !again.Already || again.GoneBy == nil {
		t.Errorf("hidden again: %+v", again)
	}
	r.WriteAdminSeed(r.Admin)
	if output := r.CLI("room", "delete-message", "leak", "5", "--yes"); output.Code != 0 ||
		!strings.Contains(output.Stdout, "the servers will have erased its data by") {
		t.Errorf("room delete-message: exit %d: %s%s", output.Code, output.Stdout, output.Stderr)
	}
	if last := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": r.Bob.SeedFile(t)}, nil, "room", "history", "leak",
		"--limit", "1"); !strings.HasSuffix(last.Stdout, " x: 4\n") {
		t.Errorf("the newest message that is not hidden: %+v", last)
	}
	for _, i := range r.Nodes() {
		var page struct {
			Messages []bus.StoredMessage
			Hidden   []uint64
		}
		r.API(i, r.Bob).Want(t, http.StatusOK, "GET", "/v1/rooms/leak/messages", nil).Decode(t, &page)
		if len(page.Messages) != 3 || !slices.Equal(page.Hidden, []uint64{3, 5}) {
			t.Errorf("n%d gives %d messages, and calls %v hidden", i, len(page.Messages), page.Hidden)
		}
		cluster.WaitFor(t, 5*time.Second, "the bytes to be gone from the files of the room", func() error {
			return checkFilesLackText(r.NodeDir(i),
				string(filepath.Separator)+"ROOM_leak"+string(filepath.Separator)+"msgs", leakedPassword)
		})
	}
	r.eraseDeadline = *first.GoneBy
	// A subscriber from the start must skip both deleted messages, also the one that was the newest.
	var mu sync.Mutex
	var received []string
	notified := make(chan uint64, 8)
	subscription, err := bob.Subscribe(ctx, sdk.SubscribeOptions{
		From: sdk.FromStart(), OnHidden: func(seq uint64) { notified <- seq },
		OnLost: func(first, last uint64) { t.Errorf("messages %d to %d are said to be lost", first, last) },
	}, func(m sdk.Message) {
		mu.Lock()
		defer mu.Unlock()
		received = append(received, string(m.Data))
	})
	if err != nil {
		t.Fatal(err)
	}
	say("6")
	cluster.WaitFor(t, 20*time.Second, "the other messages", func() error {
		mu.Lock()
		defer mu.Unlock()
		if s := subscription.Stats(); !slices.Equal(received, []string{"1", "2", "4", "6"}) || s.Hidden != 2 || s.Lost != 0 {
			return fmt.Errorf("%q; %+v", received, s)
		}
		return nil
	})
	// A program that still works on a message is notified of its deletion, and can also query it.
	say("7")
	r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/leak/messages/7", nil)
	select {
	case seq := <-notified:
		if seq != 7 {
			t.Errorf("message %d is said to be hidden", seq)
		}
	case <-time.After(cluster.Patience):
		t.Error("nobody is told of the hidden message")
	}
	for seq, want := range map[uint64]bool{7: true, 3: true, 4: false} {
		if is, err := bob.IsDeleted(ctx, seq); err != nil || is != want {
			t.Errorf("message %d is hidden: %v, %v", seq, is, err)
		}
	}
	subscription.Unsubscribe()
	if history, err := bob.History(ctx, sdk.MessageQuery{}); err != nil || len(history) != 4 {
		t.Errorf("history: %d messages, %v", len(history), err)
	}
	if output := r.CLI("cluster", "check", "--deep"); output.Code != 0 {
		t.Errorf("cluster check --deep: exit %d: %s%s", output.Code, output.Stdout, output.Stderr)
	}
}

// If the stream of a room was lost, no new message reuses the sequence number of a deleted one, because it
// would count as deleted too.
func (r *roomsWorld) testRecreatedStreamKeepsSequence(t *testing.T) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "anew", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/anew/members/alice", jsonObject{"role": "writer"})
	alice := r.ConnectNATS(t, 1, r.Alice)
	r.mustPublish(t, alice, "anew", r.Alice, "x", "1", nil)
	r.mustPublish(t, alice, "anew", r.Alice, "x", "2", nil)
	r.As(r.Alice).Want(t, http.StatusOK, "DELETE", "/v1/rooms/anew/messages/2", nil)
	service, err := sys.Connect(sys.ConnectOptions{
		URL: r.URLs(r.NATSURL), SeedFile: r.Seed("membership-bus"), CAFile: r.CA(), Name: "test-rooms",
		Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer service.Close()
	if err := history.Drop(t.Context(), service, "anew"); err != nil {
		t.Fatal(err)
	}
	ack := func() (protocol.Recorded, error) {
		return team.PublishDurable(alice, "anew", r.Alice, "x", "", "3", nil)
	}
	cluster.WaitFor(t, 30*time.Second, "the loss to be noticed", func() error {
		if now, err := ack(); err != nil || !strings.Contains(now.Detail, "has lost its stored messages") {
			return fmt.Errorf("%+v %w", now, err)
		}
		return nil
	})
	cluster.WaitFor(t, time.Minute, "the repair", func() error {
		if res := r.CLI("--direct", "cluster", "repair", "ROOM_anew", "--empty", "--yes"); res.Code != 0 {
			return errors.New(res.Stderr)
		}
		return nil
	})
	cluster.WaitFor(t, 30*time.Second, "the room to store again", func() error {
		now, err := ack()
		if err == nil && now.Seq == 0 {
			err = errors.New(now.Detail)
		}
		return err
	})
	if all := r.storedMessages(t, "anew"); len(all) != 1 || all[0].Seq < 3 {
		t.Errorf("the room has %+v, want one message with a new number", all)
	}
}

// checkFilesLackText returns an error if a file below dir contains text. It reads the files whose
// path contains part. There must be at least one.
func checkFilesLackText(dir, part, text string) error {
	looked := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || !strings.Contains(path, part) {
			return nil // files come and go under a running server
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return nil
		}
		if looked++; bytes.Contains(data, []byte(text)) {
			return fmt.Errorf("%s has it", path)
		}
		return nil
	})
	if err == nil && looked == 0 {
		err = errors.New("there is no file")
	}
	return err
}

// Deleting the message that announces a file doesn't delete the file, so the command must say so, and only then.
func (r *roomsWorld) testDeletedMessageLeavesItsFile(t *testing.T) {
	room := r.OpenRoom(t, r.Alice, "other")
	for topic, isFile := range map[string]bool{"file": true, "text": false} {
		seq, err := room.Publish(timeoutContext(t), topic, []byte("passwords.txt"))
		noError(t, err)
		got := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": r.Alice.SeedFile(t)}, nil,
			"room", "delete-message", "other", fmt.Sprint(seq), "--yes")
		if got.Code != 0 || strings.Contains(got.Stderr, "unibusctl room rm other") != isFile {
			t.Errorf("topic %s: %+v", topic, got)
		}
	}
}
