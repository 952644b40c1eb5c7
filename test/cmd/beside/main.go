// Command beside compares the benchmark results of two builds:
//
//	beside OLDER NEWER
//
// Each argument is a file of benchmark output. The first table lists every measurement found in both files.
//
// The second table covers our performance goals, such as throughput relative to plain NATS. It shows the range of results for
// each build, and marks the newer build "better" or "worse" if the two ranges don't overlap. For a missed goal, it also shows
// the bottleneck.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"
)

// goal is one line of the table.
type goal struct {
	measure         string
	row             string  // row of the benchmark output; "a > b" is row b below row a
	figureIndex     int     // index of the number within that row
	unit            string  // suffix of the number
	atLeast         float64 // lower bound; 0: see atMost
	atMost          float64 // upper bound; 0: no limit
	relativeToOlder bool    // atLeast is a multiple of the older build's figure
}

var goals = []goal{
	{measure: "plain room, delivered a second, beside bare NATS", row: "heard a second, 32 publishers, plain room", figureIndex: 1, unit: "x", atLeast: 0.8},
	{measure: "encrypted room, the same", row: "heard a second, 32 publishers, encrypted room", figureIndex: 1, unit: "x", atLeast: 0.35},
	{measure: "durable room, sent and delivered a second, beside bare JetStream", row: "published and heard a second, durable room", figureIndex: 1, unit: "x", atLeast: 0.75},
	{measure: "durable room, 32 senders who wait for each answer", row: "stored a second, 32 senders, 1 in flight each, durable room", figureIndex: 1, unit: "x", atLeast: 1},
	{measure: "the same with 16 messages in flight for each", row: "stored a second, 32 senders, 16 in flight each, durable room", figureIndex: 1, unit: "x", atLeast: 0.65},
	{measure: "heard a second, beside a bare consumer", row: "heard a second, of bare publishers, durable room", figureIndex: 1, unit: "x", atLeast: 0.8},
	{measure: "stored one after the other, p50 beside a bare publish", row: "stored, one after the other, durable room", figureIndex: 2, unit: "x", atMost: 1.6},
	{measure: "the same 31 beside one who repeats ids, beside one who does not", row: "stored a second by the others, beside one who repeats ids", figureIndex: 1, unit: "x", atLeast: 0.9},
	{measure: "gateway: fetch and ack, beside direct access", row: "fetch and ack, gateway / service key", unit: "x", atLeast: 0.85},
	{measure: "gateway: one job at a time, the same", row: "one job at a time, gateway / service key", unit: "x", atLeast: 0.8},
	{measure: "gateway: median request, beside direct subjects", row: "median request, gateway / service key", unit: "x", atMost: 1.6},
	{measure: "logins a second, beside static users", row: "callout / static, same round", unit: "x", atLeast: 0.6},
	{measure: "all clients of a dead node are back, beside static users", row: "all back after a node has died / static users", unit: "x", atMost: 1.15},
	{measure: "CPU of the auth services for a login, in its four signatures", row: "4 ed25519 operations of it: the floor, and how far above", figureIndex: 1, unit: "x", atMost: 2.1},
	{measure: "heap for each access record", row: "heap of that View", figureIndex: 1, unit: " B", atMost: 400},
	{measure: "upload of a file, beside JetStream's object store", row: "upload of a file / object store", unit: "x", atLeast: 0.9},
	{measure: "download of a file, the same", row: "download of a file / object store", unit: "x", atLeast: 0.8},
	{measure: "publishing, waiting, beside a RabbitMQ quorum queue", row: "publishing, waiting / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "publishing, pipelined, the same", row: "publishing, pipelined / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "work queue, prefetch of 1, the same", row: "work queue, waiting / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "work queue, prefetch of 500, the same", row: "work queue, pipelined / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "room pub with 20,000 users, beside 200", row: "room pub, many users / few", unit: "x", atMost: 1.5},
	{measure: "login, the same", row: "login, many users / few", unit: "x", atMost: 1.5},
	{measure: "sign-in, the same", row: "sign-in, many users / few", unit: "x", atMost: 1.5},
	{measure: "join, the same", row: "join without a handle in the invite, many users / few", unit: "x", atMost: 1.5},
	{measure: "room add, the same", row: "room add, many users / few", unit: "x", atMost: 1.5},
	{measure: "user suspend, the same", row: "user suspend, many users / few", unit: "x", atMost: 1.5},
	{measure: "first page of users, the same", row: "first page of users, many users / few", unit: "x", atMost: 1.5},
	{measure: "change of a member's role, p50 in raw writes", row: "PUT .../members/{user}, 1 client: p50 / p99 > p50 in raw puts", unit: "x", atMost: 4},
	{measure: "changes of a role a second, 32 clients", row: "PUT .../members/{user}, 32 clients, three nodes: a second", atLeast: 0.9, relativeToOlder: true},
}

// olderLabel ends the name of a row in which the newer build's benchmark has measured the older services.
const olderLabel = ", older release"

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: beside OLDER NEWER")
	}
	older, _ := readResults(os.Args[1])
	newer, names := readResults(os.Args[2])
	fmt.Printf("\n| %-100s | %-28s | %-28s |\n| --- | --- | --- |\n", "measure", "older", "this")
	for _, name := range names {
		if was := medianResult(older[name]); numberPattern.MatchString(was) && !strings.HasSuffix(name, "bound by") {
			fmt.Printf("| %-100s | %-28s | %-28s |\n", name, was, medianResult(newer[name]))
		}
	}
	fmt.Printf("\n| %-70s | %-22s | %-22s | %-12s | verdict |\n| --- | --- | --- | --- | --- |\n", "measure", "older", "this", "wanted")
	for _, g := range goals {
		if newer[g.row] != nil {
			fmt.Println(g.formatRow(older, newer))
		}
	}
	fmt.Println("\nbetter, worse: the range of this build lies wholly beyond that of the older one. missed: its median is not as wanted.")
}

// formatRow returns the line of the table for the goal.
func (g goal) formatRow(older, newer results) string {
	olderRounds := newer[g.row+olderLabel]
	if olderRounds == nil {
		olderRounds = older[g.row]
	}
	before, hasBefore := parseFigure(olderRounds, g.figureIndex)
	now, hasNow := parseFigure(newer[g.row], g.figureIndex)
	if !hasNow || (!hasBefore && g.relativeToOlder) {
		return fmt.Sprintf("| %-70s | not measured |", g.measure)
	}
	var verdicts []string
	formerly := ""
	if hasBefore {
		formerly = before.format(g.unit)
		if change := g.compare(before, now); change != "" {
			verdicts = append(verdicts, change)
		}
	}
	wanted, isMet := g.judge(before, now)
	if !isMet {
		verdicts = append(verdicts, "missed")
		above, _, _ := strings.Cut(g.row, " > ")
		if bound := newer[above+" > bound by"]; bound != nil {
			verdicts = append(verdicts, "bound by "+medianResult(bound))
		}
	}
	return fmt.Sprintf("| %-70s | %-22s | %-22s | %-12s | %s |",
		g.measure, formerly, now.format(g.unit), wanted, strings.Join(verdicts, ", "))
}

// judge returns the goal in words, and whether now meets it.
func (g goal) judge(before, now figure) (wanted string, isMet bool) {
	switch {
	case g.relativeToOlder:
		return fmt.Sprintf(">= %gx older", g.atLeast), now.median >= g.atLeast*before.median
	case g.atLeast > 0:
		return fmt.Sprintf(">= %g%s", g.atLeast, g.unit), now.median >= g.atLeast
	}
	return fmt.Sprintf("<= %g%s", g.atMost, g.unit), now.median <= g.atMost
}

// compare returns "better" or "worse" if the change is beyond the spread of both figures, and otherwise "".
func (g goal) compare(before, now figure) string {
	isHigher := now.lowest > before.highest
	isLower := now.highest < before.lowest
	switch {
	case !before.hasRange() || !now.hasRange(), !isHigher && !isLower:
		return ""
	case isHigher == (g.atLeast > 0):
		return "better"
	}
	return "worse"
}
