package proxy

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A frozen node delays one connection a little, and is used again when it is back.
func TestFrozenNodeIsAvoided(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		thawsAt := time.Now().Add(10 * time.Second)
		p := newNodePicker()
		p.dial = func(ctx context.Context, address string, _ credential) (*nodeConn, error) {
			switch {
			case address == "dead":
				return nil, errors.New("connection refused")
			case address == "frozen" && time.Now().Before(thawsAt):
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return &nodeConn{address: address}, nil
		}
		countUses := func() map[string]int {
			uses := map[string]int{}
			for range 100 {
				node, err := p.connect(t.Context(), credential{addresses: []string{"dead", "frozen", "well"}})
				must(t, err)
				uses[node.address]++
			}
			return uses
		}
		began := time.Now()
		if uses := countUses(); uses["well"] != 100 || time.Since(began) != 200*time.Millisecond {
			t.Errorf("%v took %s", uses, time.Since(began))
		}
		_, err := p.connect(t.Context(), credential{addresses: []string{"dead", "frozen"}})
		if err == nil || err.Error() != "no node can be reached: dead: connection refused; frozen does not respond" {
			t.Errorf("without a node: %v", err)
		}
		<-time.After(time.Minute)
		if uses := countUses(); uses["frozen"] == 0 || uses["well"] == 0 {
			t.Errorf("after its return: %v", uses)
		}
	})
}

func TestStrangersCannotFillTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines recorder
		log := limitedLog{Log: &lines}
		for range 2 {
			for i := range 100 {
				log.warn(programErrors, "stranger %d", i)
			}
			log.reportLogin(nil, errRefused)
			log.reportLogin(nil, errRefused)
			<-time.After(time.Minute)
		}
		log.reportLogin(&nodeConn{}, nil)
		log.reportLogin(&nodeConn{}, nil)
		for words, want := range map[string]int{"stranger": 20, "cannot log in": 2, "works": 1} {
			if got := strings.Count(lines.String(), words); got != want {
				t.Errorf("%d lines with %q, want %d", got, words, want)
			}
		}
	})
}

func TestOldestPendingLoginGivesWay(t *testing.T) {
	var pending pendingLogins
	var closed []int
	for i := range 1026 {
		if place, _ := pending.add(func() { closed = append(closed, i) }); i == 0 {
			pending.remove(place)
		}
	}
	if len(closed) != 1 || closed[0] != 1 {
		t.Errorf("closed %v, want only 1", closed)
	}
}
