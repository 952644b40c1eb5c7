package appwatch

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A stream that comes or goes makes no peak in the rate of its account.
func TestAccountHistoryCountsNewMessages(t *testing.T) {
	history := &samples{}
	for minute, lastSeqs := range []map[string]uint64{{"A": 1000}, {"A": 1010, "B": 5000}, {"B": 5003}, {"B": 1}} {
		f := &mergedStats{}
		for name, last := range lastSeqs {
			f.streams = append(f.streams, &bus.AppStreamInfo{Account: "shop", Name: name, LastSeq: last, Messages: 1})
		}
		history = history.withSample(f, time.Unix(int64(60*minute), 0))
		got := history.accounts["shop"][minute]
		if want := []uint64{0, 10, 13, 13}[minute]; got.LastSeq != want || got.Messages != uint64(len(lastSeqs)) {
			t.Errorf("minute %d: %+v, want %d new messages", minute, got, want)
		}
	}
}

// A sample says if consumers may be missing from it, so that its backlog of 0 isn't mistaken for a measurement.
func TestSamplesOfPartialPollsAreMarked(t *testing.T) {
	history := &samples{}
	for minute, tt := range []struct {
		account accountStats
		want    bool
	}{
		{accountStats{}, false},
		{accountStats{isIncomplete: true}, true},
		{accountStats{nodesWithoutPoll: []string{"n2"}}, true},
		{accountStats{}, false},
	} {
		stats := &mergedStats{
			accounts: map[bus.AppAccount]*accountStats{"shop": &tt.account},
			streams:  []*bus.AppStreamInfo{{Account: "shop", Name: "A"}},
		}
		history = history.withSample(stats, time.Unix(int64(60*minute), 0))
		ofAccount, ofStream := history.accounts["shop"][minute], history.streams[streamKey{"shop", "A"}][minute]
		if ofAccount.Incomplete != tt.want || ofStream.Incomplete != tt.want {
			t.Errorf("minute %d: the account has %+v, and its stream %+v", minute, ofAccount, ofStream)
		}
	}
}
