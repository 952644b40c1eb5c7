package accounts

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// This file tests what the nodes only warn of.

// createSingleOn creates streams with one replica until one is on a node, and returns its name.
func (s *damageSite) createSingleOn(node int, prefix string) string {
	s.t.Helper()
	for n := range 30 {
		name := fmt.Sprint(prefix, n)
		if s.create(name, "limits", 1); s.leaderOf(name) == node {
			return name
		}
	}
	s.t.Fatalf("no stream was placed on n%d", node)
	return ""
}

func (s *damageSite) wantGateOpen() {
	s.t.Helper()
	s.waitForOutput(0, "cluster gate")
	if s.restartAsAsked(); len(s.restarts) > 0 {
		s.t.Errorf("restarts by node: %v", s.restarts)
	}
}

// With fewer than three replicas no file is moved. The warning names the restore, and ends when the stream is
// deleted or the operator accepts the loss.
func TestAccountDamageWithFewReplicas(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	s.create("PAIR", "limits", 2)
	node := s.leaderOf("PAIR")
	flipped, cut := s.createSingleOn(node, "FLIPPED"), s.createSingleOn(node, "CUT")
	lost, emptied := s.createSingleOn(node, "LOST"), s.createSingleOn(node, "EMPTIED")
	s.Term(node)
	for name, how := range map[string]string{"PAIR": "rot", flipped: "rot", cut: "cutend", lost: "gone"} {
		s.damage(node, name, how)
	}
	noError(t, os.RemoveAll(s.streamDir(node, emptied)))
	s.StartNode(node)
	s.waitHealthy()
	s.waitForNotices(node, map[string]string{"PAIR": "unrepaired", flipped: "unrepaired", cut: "unrepaired", lost: "unrepaired", emptied: "unrepaired"})
	s.waitForWarning("shop/"+flipped+" is damaged", "restore FILE --age-identity KEY --account shop --stream "+flipped)
	s.waitForWarning("shop/"+emptied, "has come back empty", "--replace-empty")
	if lacked := s.lacks(flipped); len(lacked) != 1 {
		t.Errorf("%s lacks %v, want one message", flipped, lacked)
	}
	if ack, err := s.js.Publish(t.Context(), cut+".next", nil); err != nil || ack.Sequence != storedMessages+1 {
		t.Errorf("the message after a lost end: %+v, %v", ack, err)
	}
	s.wait("the intact replica of PAIR to lead", func(context.Context) error {
		if s.leaderOf("PAIR") == node {
			return errors.New("the damaged one leads")
		}
		return nil
	})
	if err := s.storeCommand(node, "mark", flipped); err == nil || !strings.Contains(err.Error(), "fewer than 3 replicas") {
		t.Errorf("the only replica can be marked: %v", err)
	}
	s.wantGateOpen()
	s.waitForOutput(2, "cluster check --deep")
	key := filepath.Join(t.TempDir(), "key")
	s.admin("backup", "key", "--out", key)
	backUp := "--direct backup create --dir " + t.TempDir() + " --recipients-file " + key + ".pub"
	s.waitForOutput(3, backUp, "stream "+lost+" of account shop", "stream "+emptied+" of account shop", "has lost messages of it")

	for _, name := range []string{"PAIR", cut} {
		s.wait("the deletion of "+name, func(ctx context.Context) error { return s.js.DeleteStream(ctx, name) })
	}
	s.waitForNotices(node, map[string]string{flipped: "unrepaired", lost: "unrepaired", emptied: "unrepaired"})
	s.clearNotices(node)
	s.Term(node)
	s.StartNode(node)
	s.waitHealthy()
	s.waitChecked(node)
	s.waitForNotices(node, map[string]string{})
	s.waitForNoWarning()
	s.wait("the deletion of "+flipped, func(ctx context.Context) error { return s.js.DeleteStream(ctx, flipped) })
	s.waitForOutput(0, backUp)
	s.waitForOutput(0, "cluster check --deep")
}

// After a node has lost its disk, each stream that had its only replica there is reported, also if its program has written again.
func TestSingleReplicaThatComesBackEmpty(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	s.create("SAFE", "limits", 3)
	idle, busy := s.createSingleOn(2, "IDLE"), s.createSingleOn(2, "BUSY")
	s.replaceDisk(2)
	s.wait("a new message", func(ctx context.Context) error {
		_, err := s.js.Publish(ctx, busy+".new", nil)
		return err
	})
	fresh := s.createSingleOn(2, "FRESH")
	s.waitForNotices(2, map[string]string{idle: "unrepaired", busy: "unrepaired"})
	s.waitForWarning("n2: shop/"+busy, "has come back empty", "restore FILE --age-identity KEY --account shop --stream "+busy)
	s.waitForOutput(2, "cluster check --deep", "has one replica, and n2 has lost messages of it")

	s.wait("the deletion of "+idle, func(ctx context.Context) error { return s.js.DeleteStream(ctx, idle) })
	s.create(idle, "limits", 1)
	s.waitForNotices(2, map[string]string{busy: "unrepaired"})
	s.wantWholeOn(2, fresh, "SAFE")
	s.wantGateOpen()
}

// A stream without a leader is a warning and a metric, until it has one again.
func TestLeaderlessAccountStreamIsReported(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	s.create("SAFE", "limits", 3)
	s.create("PAIR", "limits", 2)
	const series = `unibus_app_account_leaderless_streams{app_account="shop"}`
	node := 2 // the admin's commands go to n1
	if _, err := os.Stat(s.streamDir(node, "PAIR")); err != nil {
		node = 3
	}
	s.Kill(node)
	s.waitForWarning("shop/PAIR has no leader")
	s.waitForMetric(series, 1)
	s.StartNode(node)
	s.waitHealthy()
	s.waitForNoWarning()
	s.waitForMetric(series, 0)
}

// uploadFiles restores a stream from a snapshot in the format of older servers, whose files the server takes as they are.
func (s *damageSite) uploadFiles(config jetstream.StreamConfig, files map[string][]byte) {
	s.t.Helper()
	var archive bytes.Buffer
	compressed := s2.NewWriter(&archive)
	w := tar.NewWriter(compressed)
	for _, name := range []string{"meta.inf", "meta.sum", "msgs/index.db", "msgs/1.blk", "msgs/2.blk", "msgs/3.blk", "msgs/4.blk"} {
		noError(s.t, w.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(files[name]))}))
		_, err := w.Write(files[name])
		noError(s.t, err)
	}
	noError(s.t, errors.Join(w.Close(), compressed.Close()))
	var response struct {
		Subject string `json:"deliver_subject"`
		Error   any
	}
	send := func(subject string, data []byte) {
		s.wait("the upload", func(ctx context.Context) error {
			m, err := s.js.Conn().RequestWithContext(ctx, subject, data)
			if err == nil && len(m.Data) > 0 {
				err = json.Unmarshal(m.Data, &response)
			}
			return err
		})
		if response.Error != nil {
			s.t.Fatalf("%s: %v", subject, response.Error)
		}
	}
	request, err := json.Marshal(map[string]any{"config": config, "state": map[string]any{}})
	noError(s.t, err)
	send("$JS.API.STREAM.RESTORE."+config.Name, request)
	chunks := response.Subject
	send(chunks, archive.Bytes())
	send(chunks, nil)
}

// A program can upload a damaged block in a snapshot. The node warns, but neither restarts its server nor closes the gate. The
// replicas that cannot copy past that block are reported too.
func TestUploadedDamageRestartsNothing(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	s.create("ORDERS", "limits", 3)
	s.Term(3)
	files := map[string][]byte{}
	for _, name := range []string{"meta.inf", "meta.sum", "msgs/index.db", "msgs/1.blk", "msgs/2.blk", "msgs/3.blk", "msgs/4.blk"} {
		data, err := os.ReadFile(filepath.Join(s.streamDir(3, "ORDERS"), name))
		noError(t, err)
		files[name] = data
	}
	s.StartNode(3)
	s.waitHealthy()
	var config jetstream.StreamConfig
	noError(t, json.Unmarshal(files["meta.inf"], &config))
	s.wait("the deletion", func(ctx context.Context) error { return s.js.DeleteStream(ctx, "ORDERS") })
	withFlippedBit(files["msgs/2.blk"])
	s.uploadFiles(config, files)

	s.waitForWarning("its replica of shop/ORDERS is damaged")
	s.waitForWarning("shop/ORDERS does not work: it waits for messages that do not come")
	s.wantGateOpen()
	s.wait("the deletion", func(ctx context.Context) error { return s.js.DeleteStream(ctx, "ORDERS") })
	s.waitForNoWarning()
	cluster.Hold(t, 5*time.Second, "no restart", func() error {
		if s.restartAsAsked(); len(s.restarts) > 0 {
			return fmt.Errorf("restarts by node: %v", s.restarts)
		}
		return nil
	})
}
