package callout

import (
	"slices"
	"testing"
	"time"
)

func TestOverloadedQueueTakesTheNewestFirst(t *testing.T) {
	for name, c := range map[string]struct{ ages, want []int64 }{ // in ms
		"in order":          {[]int64{50, 20, 0}, []int64{50, 20, 0}},
		"overloaded":        {[]int64{900, 500, 0}, []int64{0, 500, 900}},
		"past its deadline": {[]int64{1600, 500, 0}, []int64{1600, 0, 500}},
	} {
		q := newRequestQueue()
		for _, age := range c.ages {
			q.push(authJob{received: testTime.Add(-time.Duration(age) * time.Millisecond)})
		}
		var got []int64
		for q.depth() > 0 {
			<-q.ready
			got = append(got, testTime.Sub(q.pop(testTime).received).Milliseconds())
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
