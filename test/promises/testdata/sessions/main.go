// Sessions reads user records from stdin and prints how the services interpret each one. Build it with released.go in the
// tree of a release, and with today.go in this one, so that tests can compare them.
package main

import (
	"encoding/json"
	"log"
	"os"

	"unibus.internal/bus"
)

type session struct {
	Chosen []bus.AccountAccess
	Tags   []string
	Minted bus.SubjectPermissions
}

func main() {
	var members []member
	if err := json.NewDecoder(os.Stdin).Decode(&members); err != nil {
		log.Fatal(err)
	}
	var sessions []session
	for _, m := range members {
		sessions = append(sessions, logIn(m))
	}
	if err := json.NewEncoder(os.Stdout).Encode(sessions); err != nil {
		log.Fatal(err)
	}
}
