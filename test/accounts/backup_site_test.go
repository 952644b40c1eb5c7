package accounts

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// backupSite is a cluster with application accounts, a machine that has all of them, and a key for backups.
type backupSite struct {
	*team.World
	dir, key string
	bot      *team.Person
}

func startBackupSite(t *testing.T, accounts ...string) *backupSite {
	t.Helper()
	return startBackupSiteWith(t, cluster.Options{Accounts: accounts})
}

func startBackupSiteWith(t *testing.T, o cluster.Options) *backupSite {
	t.Helper()
	o.Long = true
	w := startWorld(t, o)
	s := &backupSite{World: w, dir: t.TempDir(), bot: w.AddUser("bot")}
	s.key = filepath.Join(s.dir, "backup.key")
	mustRun(t, w, "backup", "key", "--out", s.key)
	mustRun(t, w, "user", "set", "bot", "--machine")
	for _, row := range o.Accounts {
		mustRun(t, w, "account", "grant", strings.Fields(row)[0], "bot")
	}
	return s
}

// want runs unibusctl, which must exit with code and print each of words.
func (s *backupSite) want(t *testing.T, code int, args []string, words ...string) cluster.Result {
	t.Helper()
	r := team.RetryCommand(func() cluster.Result { return s.In(t).CLI(args...) })
	wantOutput(t, r, code, words...)
	return r
}

func wantOutput(t *testing.T, r cluster.Result, code int, words ...string) {
	t.Helper()
	if r.Code != code {
		t.Fatalf("exit %d, want %d:\n%s%s", r.Code, code, r.Stdout, r.Stderr)
	}
	for _, word := range words {
		if !strings.Contains(r.Stdout+r.Stderr, word) {
			t.Fatalf("no %q in:\n%s%s", word, r.Stdout, r.Stderr)
		}
	}
}

func (s *backupSite) create(file string, more ...string) []string {
	return append([]string{"--direct", "backup", "create", "--out", filepath.Join(s.dir, file), "--recipients-file", s.key + ".pub"}, more...)
}

// createThroughPipe reads a backup from a pipe into file, and returns its size. After each of parts, a number of bytes, it stops
// reading and calls pause.
func (s *backupSite) createThroughPipe(t *testing.T, file string, parts []int64, pause func()) (size int) {
	t.Helper()
	var stderr, backup bytes.Buffer
	create := s.CLICommand(nil, "--direct", "backup", "create", "--out", "-", "--recipients-file", s.key+".pub")
	create.Stderr = &stderr
	pipe, err := create.StdoutPipe()
	noError(t, err)
	noError(t, create.Start())
	for _, part := range parts {
		if _, err := io.CopyN(&backup, pipe, part); err != nil {
			t.Fatalf("the backup ends after %d bytes: %v: %s", backup.Len(), errors.Join(err, create.Wait()), &stderr)
		}
		pause()
	}
	_, err = io.Copy(&backup, pipe)
	if err := errors.Join(err, create.Wait()); err != nil {
		t.Fatalf("%v: %s", err, &stderr)
	}
	noError(t, os.WriteFile(filepath.Join(s.dir, file), backup.Bytes(), 0o600))
	return backup.Len()
}

func (s *backupSite) restore(file string, more ...string) []string {
	needsNoStatement := func(flag string) bool { return flag == "--account" || flag == "--room" || flag == "--revoked" }
	if !slices.ContainsFunc(more, needsNoStatement) {
		more = append([]string{"--revoked", "none"}, more...)
	}
	return append([]string{"--direct", "restore", filepath.Join(s.dir, file), "--age-identity", s.key, "--yes"}, more...)
}

// read returns the arguments of backup verify or backup drill.
func (s *backupSite) read(verb, file string, more ...string) []string {
	return append([]string{"backup", verb, filepath.Join(s.dir, file), "--age-identity", s.key}, more...)
}

// enter connects the machine to an account, on one node.
func (s *backupSite) enter(t *testing.T, node int, account string) jetstream.JetStream {
	t.Helper()
	var nc *nats.Conn
	cluster.WaitReady(t, time.Minute, "a login to "+account, func() (err error) {
		nc, err = s.In(t).Dial(node, nats.Nkey(s.bot.Key().NKey(), s.bot.Sign), nats.Token("APP_"+account))
		return err
	})
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(30*time.Second))
	noError(t, err)
	return js
}

// loseAllDisks starts the three nodes again without their data.
func (s *backupSite) loseAllDisks(t *testing.T) {
	t.Helper()
	c := s.In(t)
	for _, i := range c.Nodes() {
		c.Kill(i)
		team.EraseDisk(t, c.Cluster, i)
	}
	for _, i := range c.Nodes() {
		c.StartNode(i)
	}
	c.WaitHealthy(2 * time.Minute)
}

// fillStream creates a stream for the subjects that begin with its name, and publishes count messages.
func fillStream(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig, count int) jetstream.Stream {
	t.Helper()
	config.Subjects = []string{config.Name + ".>"}
	made, err := js.CreateStream(t.Context(), config)
	noError(t, err)
	for n := range count {
		m := nats.NewMsg(fmt.Sprintf("%s.%d", config.Name, n%3))
		m.Header.Set("Number", fmt.Sprint(n))
		m.Data = fmt.Appendf(nil, "%s %d", confidential, n)
		_, err := js.PublishMsg(t.Context(), m)
		noError(t, err)
	}
	return made
}

const confidential = "confidential-payload"

// dumpStream returns the configuration of a stream, its range, and all that it stores of each message.
func dumpStream(t *testing.T, js jetstream.JetStream, name string) (lines []string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "the messages of "+name, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		s, err := js.Stream(ctx, name)
		if err != nil {
			return err
		}
		info := s.CachedInfo()
		delete(info.Config.Metadata, "_nats.ver") // the version of the server that answers
		config, _ := json.Marshal(info.Config)
		lines = []string{fmt.Sprintf("%s: %d messages up to %d", config, info.State.Msgs, info.State.LastSeq)}
		for seq := uint64(1); seq <= info.State.LastSeq; seq++ {
			m, err := s.GetMsg(ctx, seq)
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				continue
			}
			if err != nil {
				return err
			}
			lines = append(lines, fmt.Sprint(m.Sequence, m.Subject, m.Time.UnixNano(), m.Header, sha256.Sum256(m.Data)))
		}
		return nil
	})
	return lines
}

// nodeOfStream returns the number of the node that leads a stream.
func nodeOfStream(t *testing.T, s jetstream.Stream) (node int) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, "a leader", func() error {
		info, err := s.Info(t.Context())
		if err == nil {
			_, err = fmt.Sscanf(info.Cluster.Leader, "n%d", &node)
		}
		return err
	})
	return node
}
