package gateway

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestNewQueueNeedsJobRoom(t *testing.T) {
	room := bus.Room{ID: "ops", Durable: true}
	if err := checkNewQueue(room); !strings.Contains(fmt.Sprint(err), "`unibusctl room set ops --jobs`") {
		t.Errorf("a queue in an ordinary room: %v", err)
	}

	room.Retention.Jobs = true
	if err := checkNewQueue(room); err != nil {
		t.Errorf("a queue in a job room: %v", err)
	}
}
