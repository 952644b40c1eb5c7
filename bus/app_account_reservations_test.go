package bus

import "testing"

// Full streams are healthy only while their account has space for one more message, and nothing else is about to take it.
func TestAppReservationJudgesHeadroom(t *testing.T) {
	const mb = 1 << 20
	for what, c := range map[string]struct {
		streams                  AppReservation
		limit                    int64
		lacksHeadroom, isBounded bool
	}{
		"three times max_bytes":          {AppReservation{Reserved: 30 * mb}, 30 * mb, true, false},
		"a byte too little":              {AppReservation{Reserved: 30 * mb}, 34*mb - 1, true, false},
		"just enough":                    {AppReservation{Reserved: 30 * mb}, 34 * mb, false, true},
		"a lowered limit":                {AppReservation{Reserved: 30 * mb}, 20 * mb, true, false},
		"a small bucket beside it":       {AppReservation{Reserved: 30 * mb, Unreserved: 8 * mb}, 44 * mb, false, true},
		"the bucket is taking the rest":  {AppReservation{Reserved: 30 * mb, Unreserved: 9 * mb}, 44 * mb, false, false},
		"the bucket has taken the rest":  {AppReservation{Reserved: 30 * mb, Unreserved: 11 * mb}, 44 * mb, true, false},
		"a stream that will refuse":      {AppReservation{Reserved: 30 * mb, Filling: true}, 34 * mb, false, false},
		"no max_bytes, and a full disk":  {AppReservation{Unreserved: 30 * mb}, 30 * mb, false, false},
		"no stream, and a tiny account":  {AppReservation{}, mb, false, false},
		"no stream, and a large account": {AppReservation{}, 30 * mb, false, false},
	} {
		if got := c.streams.LacksHeadroom(c.limit); got != c.lacksHeadroom {
			t.Errorf("%s: LacksHeadroom is %t", what, got)
		}
		if got := c.streams.IsBounded(c.limit); got != c.isBounded {
			t.Errorf("%s: IsBounded is %t", what, got)
		}
	}
}
