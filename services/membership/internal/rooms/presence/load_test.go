package presence

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
)

// No failed survey is repeated while 10,000 clients log in. A small cluster repeats it soon.
func TestLoginsPostponeSurveys(t *testing.T) {
	login := &nats.Msg{Subject: "sys.app.shop.CONNECT", Data: []byte(`{"server":{"id":"S","name":"n1"},"client":{"id":7,"user":"pods"}}`)}
	for logins, want := range map[int]time.Duration{20: 2 * time.Second, 10_000: 200 * time.Second, 20_000: 5 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			tracker := &Tracker{cfg: Config{Now: time.Now}}
			go func() {
				for range logins {
					tracker.handleEvent(login)
					<-time.After(10 * time.Millisecond)
				}
			}()
			began := time.Now()
			if err := tracker.waitForSurvey(t.Context(), minRetryInterval); err != nil || time.Since(began) != want {
				t.Errorf("with %d logins the survey is repeated after %s, want %s: %v", logins, time.Since(began), want, err)
			}
		})
	}
}

// A survey is reused for as long if all connections are of one user, or if the lists came too late.
func TestCostlySurveyIsReused(t *testing.T) {
	tracker := &Tracker{}
	for i, c := range []struct {
		lists   sys.ConnectionLists
		isFresh bool
	}{
		{sys.ConnectionLists{Whole: map[string]*sys.Listing{"S": {Rows: make([]sys.Connection, 10_000)}}}, true},
		{sys.ConnectionLists{Missing: []string{"n1"}}, true},
		{sys.ConnectionLists{Whole: map[string]*sys.Listing{"S": {}}}, false},
	} {
		s := survey{ended: start, connections: tracker.updateConnectionCount(c.lists)}
		if got := s.isFresh(start.Add(10 * time.Second)); got != c.isFresh {
			t.Errorf("survey %d is reused after 10 s: %v", i, got)
		}
	}
}
