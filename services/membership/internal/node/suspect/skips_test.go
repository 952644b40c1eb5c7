package suspect

import "testing"

// A consumer is named if it has passed lacking messages under this node's lead, without a delivery for each.
func TestSkips(t *testing.T) {
	type seen struct {
		leader     string
		seq, count uint64
	}
	for name, c := range map[string]struct {
		sightings []seen
		want      SeqRange
	}{
		"it has led from the start": {[]seen{{"n3", 30, 5}}, SeqRange{11, 20}},
		"another has led":           {[]seen{{"n1", 0, 0}, {"n1", 30, 30}}, SeqRange{}},
		"it has not got there":      {[]seen{{"n3", 10, 10}}, SeqRange{}},
		"it was past them":          {[]seen{{"n1", 20, 20}, {"n3", 30, 21}}, SeqRange{}},
		"it skips":                  {[]seen{{"n1", 14, 14}, {"n3", 14, 14}, {"n3", 21, 15}}, SeqRange{15, 20}},
		"it skips, and hands over":  {[]seen{{"n3", 10, 10}, {"n1", 21, 11}}, SeqRange{11, 20}},
		"its successor delivers":    {[]seen{{"n3", 10, 10}, {"n1", 15, 15}, {"n1", 30, 20}}, SeqRange{}},
	} {
		s := Suspect{Account: "shop", Name: "S", LostRange: SeqRange{11, 20}}
		var leads SkipDetector
		for _, at := range c.sightings {
			consumer := Consumer{Name: "c", Group: Group{Name: "C-R3F", Leader: at.leader}}
			consumer.Config.Durable = "c"
			consumer.Delivered.Seq, consumer.Delivered.Count = at.seq, at.count
			s.Consumers = []Consumer{consumer}
			leads.Observe("n3", []Stream{s.Stream})
		}
		var got SeqRange
		for _, skip := range leads.NewSkips(s, start) {
			got = SeqRange{skip.First, skip.Last}
		}
		if again := leads.NewSkips(s, start); got != c.want || len(again) > 0 {
			t.Errorf("%s: %v, want %v; and again %v", name, got, c.want, again)
		}
	}
}
