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
	// The next node is dialled if the last one has not greeted after a delay within these bounds. Most libraries allow 2 s for the
	// whole login, and a frozen node accepts connections.
	minDialDelay = 200 * time.Millisecond
	maxDialDelay = 800 * time.Millisecond
	dialTimeout  = 10 * time.Second
	// avoidInterval is how long a node comes last after it has failed.
	avoidInterval = 30 * time.Second
	// clusterSize is how often a single address is tried, behind which may be all nodes.
	clusterSize = 3
)

// nodePicker chooses a node that works. It is safe for concurrent use.
type nodePicker struct {
	dial     func(ctx context.Context, address string, c credential) (*nodeConn, error)
	readName func(ctx context.Context, address string) string
	checks   singleflight.Group // of isFrozen, by name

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

// plan returns the addresses in random order, with the latest failure last, and the delay between their dials.
func (p *nodePicker) plan(addresses []string) (order []string, delay time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for address, at := range p.failedAt {
		if time.Since(at) > avoidInterval {
			delete(p.failedAt, address)
		}
	}
	order = shuffle(addresses)
	slices.SortStableFunc(order, func(a, b string) int { return p.failedAt[a].Compare(p.failedAt[b]) })
	if len(order) == 1 {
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

// connect returns the first node that greets and proves its certificate.
func (p *nodePicker) connect(ctx context.Context, c credential) (*nodeConn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	order, delay := p.plan(c.addresses)
	results := make(chan dialResult)
	done := make(chan struct{})
	defer close(done)
	var failures []string
	for started := 0; len(failures) < len(order); {
		var next <-chan time.Time
		if started < len(order) {
			go p.try(ctx, order[started], c, results, done)
			started++
			next = time.After(delay)
		}
		select {
		case <-next:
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

// try dials one node, and closes the connection if another node has won.
func (p *nodePicker) try(ctx context.Context, address string, c credential, results chan<- dialResult, done <-chan struct{}) {
	began := time.Now()
	node, err := p.dial(ctx, address, c)
	switch {
	case err == nil:
		p.mu.Lock()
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
