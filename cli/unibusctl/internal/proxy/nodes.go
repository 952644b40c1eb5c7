package proxy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

const (
	// The next node is dialed if the previous one hasn't responded after a delay within these bounds. Most libraries
	// allow 2 s for the whole login, and a frozen node still accepts TCP connections.
	minDialDelay = 200 * time.Millisecond
	maxDialDelay = 800 * time.Millisecond
	dialTimeout  = 10 * time.Second
	// avoidInterval is how long a node is tried last after it has failed.
	avoidInterval = 30 * time.Second
	// clusterSize is the number of nodes. A single address is tried this many times, because it may lead to all of
	// them.
	clusterSize = 3
)

// nodePicker chooses a node that works. It is safe for concurrent use.
type nodePicker struct {
	dial         func(ctx context.Context, address string, c credential) (*nodeConn, error)
	readName     func(ctx context.Context, address string) string
	frozenChecks singleflight.Group // calls of isFrozen, by node name

	mu       sync.Mutex
	failedAt map[string]time.Time // by address
	heardAt  map[string]time.Time // by name
	probedAt map[string]time.Time // by name: see claimProbe
	dialTime time.Duration        // of the last dial that succeeded
}

func newNodePicker() *nodePicker {
	return &nodePicker{
		dial: dialNode, readName: readServerName,
		failedAt: map[string]time.Time{}, heardAt: map[string]time.Time{}, probedAt: map[string]time.Time{},
	}
}

func (p *nodePicker) avoid(address string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failedAt[address] = time.Now()
}

// dialOrder returns the addresses in the order to dial them, and the delay between dials. The order is random, except
// that addresses that failed recently come last.
func (p *nodePicker) dialOrder(addresses []string) (order []string, delay time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for address, at := range p.failedAt {
		if time.Since(at) > avoidInterval {
			delete(p.failedAt, address)
		}
	}

	order = shuffle(addresses)
	slices.SortStableFunc(order, func(a, b string) int { return p.failedAt[a].Compare(p.failedAt[b]) }) // an address that hasn't failed has the zero time, and so sorts first
	if len(order) == 1 {                                                                                // the address may be a load balancer, so try it once for each node
		order = slices.Repeat(order, clusterSize)
	}
	return order, min(max(2*p.dialTime, minDialDelay), maxDialDelay)
}

func shuffle(list []string) []string {
	list = slices.Clone(list)
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list
}

type dialResult struct {
	node *nodeConn
	err  error
}

// connect returns a TLS connection to the first node that responds, without logging in. It dials one node at a time,
// and starts on the next as soon as the previous one fails or is slow.
func (p *nodePicker) connect(ctx context.Context, cred credential) (*nodeConn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	order, delay := p.dialOrder(cred.addresses)
	results := make(chan dialResult)
	done := make(chan struct{})
	defer close(done)

	var failures []string
	for started := 0; len(failures) < len(order); {
		var dialNext <-chan time.Time
		if started < len(order) {
			go p.dialAndReport(ctx, order[started], cred, results, done)
			started++
			dialNext = time.After(delay)
		}

		select {
		case <-dialNext: // the latest dial is slow
			p.avoid(order[started-1])
		case result := <-results:
			if result.err == nil {
				return result.node, nil
			}
			failures = append(failures, result.err.Error())
		}
	}

	slices.Sort(failures)
	return nil, errors.New("no node can be reached: " + strings.Join(slices.Compact(failures), "; "))
}

// dialAndReport dials one node for connect, and sends the outcome to results. If done is closed first, because another
// node was faster, it closes the connection.
func (p *nodePicker) dialAndReport(ctx context.Context, address string, cred credential, results chan<- dialResult, done <-chan struct{}) {
	began := time.Now()
	node, err := p.dial(ctx, address, cred)
	switch {
	case err == nil:
		p.mu.Lock() // the time of the last successful dial, from which the delay between dials is derived
		p.dialTime = time.Since(began)
		p.mu.Unlock()
	case ctx.Err() != nil:
		err = fmt.Errorf("%s does not respond", address)
	default:
		p.avoid(address)
		err = fmt.Errorf("%s: %w", address, err)
	}

	select {
	case results <- dialResult{node, err}:
	case <-done:
		if err == nil {
			node.close()
		}
	}
}
