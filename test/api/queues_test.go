package api

import (
	"net/http"
	"testing"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
)

// The responses about a queue with a job and a dead letter match the OpenAPI document. test/queues checks what they say.
func (a *apiWorld) testQueueRoutesAreDocumented(t *testing.T) {
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const path = "/v1/rooms/builds/queues/resize"
	owner := a.AdminClient
	owner.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "builds", "durable": true, "retention": bus.Retention{Jobs: true}})
	room := a.OpenRoom(t, a.Admin, "builds")
	queue, err := room.CreateQueue(t.Context(), sdk.QueueConfig{Name: "resize"})
	check(queue, err)
	check(room.Publish(t.Context(), "resize", []byte("bad")))
	check(room.Publish(t.Context(), "resize", []byte("good")))
	job, err := queue.Next(t.Context())
	check(job, err)
	check(job, job.Term(t.Context(), "no image"))
	for _, read := range []string{"/v1/rooms/builds/queues", path, path + "/jobs", path + "/dead-letters", "/v1/rooms/builds/consumers"} {
		owner.Want(t, http.StatusOK, "GET", read, nil)
	}
	for _, change := range []string{"/pause", "/resume", "/purge"} {
		owner.Want(t, http.StatusOK, "POST", path+change, nil)
	}
	for _, change := range []string{"/dead-letters/retry", "/dead-letters/discard"} {
		owner.Want(t, http.StatusBadRequest, "POST", path+change, jsonObject{})
		owner.Want(t, http.StatusOK, "POST", path+change, jsonObject{"jobs": []int{1}})
	}
	owner.Want(t, http.StatusOK, "DELETE", "/v1/rooms/builds/consumers/shared-resize", nil)
	owner.Want(t, http.StatusNotFound, "GET", path, nil)

	const settings = "/v1/rooms/builds/queue-settings"
	body := jsonObject{"topics": []string{"resize"}, "max_deliver": 3, "ack_wait_ms": 1500, "max_ack_pending": 1}
	owner.Want(t, http.StatusOK, "PUT", settings+"/again", body)
	owner.Want(t, http.StatusOK, "GET", settings, nil)
	owner.Want(t, http.StatusOK, "GET", "/v1/consumer-usage", nil)
	owner.Want(t, http.StatusConflict, "DELETE", settings+"/again", nil) // it has the two jobs
	owner.Want(t, http.StatusOK, "DELETE", settings+"/again?force=true", nil)
	body["topics"] = []string{">"}
	owner.Want(t, http.StatusBadRequest, "PUT", settings+"/again", body)
}
