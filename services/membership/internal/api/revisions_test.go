package api

import "testing"

func TestMarksConcealCounters(t *testing.T) {
	var node, other markConcealer
	mark := node.conceal("4711")
	if mark != node.conceal("4711") || mark == node.conceal("4712") || node.conceal("") != "" {
		t.Error("the marks don't follow the counter")
	}
	if mark == other.conceal("4711") {
		t.Error("a counter can be found by trying its values")
	}
}
