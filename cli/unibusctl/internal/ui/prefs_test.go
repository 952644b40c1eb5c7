package ui

import (
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
)

// Two processes of one user preserve each other's settings, and the later read cursor wins.
func TestPrefsMergeAcrossProcesses(t *testing.T) {
	path := t.TempDir() + "/alice.nk.read"
	open := func() *prefsStore {
		t.Helper()
		p, err := openPrefs(path)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	one, two := open(), open()
	one.setShortcuts("off")
	var both sync.WaitGroup
	for who, p := range map[string]*prefsStore{"one": one, "two": two} {
		both.Go(func() {
			for n := range uint64(30) {
				p.advance(bus.RoomID(who), n+1, time.Time{})
				p.advance("ops", n+uint64(len(who)), time.Time{})
				if who == "two" {
					p.advance("dev", 7, time.Time{})
				}
				if err := p.save(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	both.Wait()
	three := open()
	for room, want := range map[bus.RoomID]uint64{"one": 30, "two": 30, "ops": 32, "dev": 7} {
		if got, known := three.lastReadSeq(room); got != want || !known {
			t.Errorf("room %s is read up to %d, want %d", room, got, want)
		}
	}
	if three.shortcuts() != "off" {
		t.Error("the page that has not changed the keys has switched them on again")
	}
}

// Drafts survive a restart and are merged across processes. Drafts for encrypted rooms never reach the disk.
func TestDraftsPersist(t *testing.T) {
	path := t.TempDir() + "/alice.nk.read"
	open := func() *prefsStore {
		t.Helper()
		p, err := openPrefs(path)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	save := func(p *prefsStore) {
		t.Helper()
		if err := p.save(); err != nil {
			t.Fatal(err)
		}
	}
	one, two := open(), open()
	one.setDraft("ops", "half", true)
	one.setDraft("vault", "secret", false)
	one.setNotify("ops", true)
	save(one)
	two.setDraft("dev", "another", true)
	save(two)
	if one.draft("vault") != "secret" {
		t.Error("the draft for the encrypted room is gone while the page runs")
	}
	if data, err := os.ReadFile(path); err != nil || strings.Contains(string(data), "secret") {
		t.Errorf("on disk is %s, %v", data, err)
	}
	three := open()
	if three.draft("ops") != "half" || three.draft("dev") != "another" || !three.notifyEnabled("ops") ||
		three.notifyEnabled("dev") {
		t.Errorf("after a restart there is %+v", three.prefsFile)
	}
	three.setDraft("ops", "", true)
	save(three)
	if left := open(); left.draft("ops") != "" || left.draft("dev") != "another" {
		t.Errorf("after one was sent there is %+v", left.prefsFile)
	}
}
