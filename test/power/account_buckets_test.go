package power

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// appBucket changes the keys of a bucket by compare-and-set, deletes them, and purges them, which is a rollup.
type appBucket struct {
	*appStream
	kv     jetstream.KeyValue
	count  int
	values map[string]appValue
}

type appValue struct {
	appMessage // data is nil if the key was removed
	revision   uint64
}

func (w *world) newBucket(account string, config jetstream.KeyValueConfig) *appBucket {
	w.t.Helper()
	b := &appBucket{values: map[string]appValue{}}
	w.mustCall(func(ctx context.Context) (err error) {
		b.kv, err = w.programs.js[account].CreateKeyValue(ctx, config)
		return err
	})
	b.appStream = w.openStream(account, "KV_"+config.Bucket, "$KV."+config.Bucket+".")
	return b
}

func (b *appBucket) step(ctx context.Context, random *rand.Rand) error {
	b.count++
	data := compressible(random, 10+random.IntN(5000))
	key := fmt.Sprint("key", random.IntN(1+random.IntN(6))) // some change often, and some seldom
	switch choice := random.IntN(8); {
	case b.config.MaxAge > 0:
		return b.set(ctx, fmt.Sprint("lock", b.count), data, 0)
	case choice < 3 && b.config.AllowMsgTTL:
		return b.set(ctx, fmt.Sprint("session", b.count), data, []time.Duration{2 * time.Second, 6 * time.Second, 5 * time.Minute}[choice])
	case choice == 3:
		b.values[key] = appValue{}
		return call(ctx, func(ctx context.Context) error { return b.kv.Delete(ctx, key) })
	case choice == 4:
		b.values[key] = appValue{}
		return call(ctx, func(ctx context.Context) error { return b.kv.Purge(ctx, key) })
	}
	return b.set(ctx, key, data, 0)
}

// set replaces the confirmed revision of a key, or creates the key. ttl is that of a new key alone.
func (b *appBucket) set(ctx context.Context, key string, data []byte, ttl time.Duration) error {
	v := appValue{data: data, ttl: ttl, sentAt: time.Now()}
	err := call(ctx, func(ctx context.Context) (err error) {
		if was := b.values[key]; was.data != nil {
			v.revision, err = b.kv.Update(ctx, key, data, was.revision)
		} else {
			v.revision, err = b.kv.Create(ctx, key, data, jetstream.KeyTTL(ttl))
		}
		if err == nil {
			return nil
		}
		if entry, getErr := b.kv.Get(ctx, key); getErr == nil && bytes.Equal(entry.Value(), data) { // by an earlier attempt
			v.revision = entry.Revision()
			return nil
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("set %s: %w", key, err)
	}
	v.confirmedAt = time.Now()
	b.values[key] = v
	return b.advance(v.revision)
}

func (b *appBucket) verify(ctx context.Context) error {
	for key, want := range b.values {
		lifetime := want.lifetime(b.config)
		hasExpired := lifetime > 0 && time.Since(want.confirmedAt) > lifetime+expiryDelay
		got, err := b.kv.Get(ctx, key)
		isGone := errors.Is(err, jetstream.ErrKeyNotFound)
		switch {
		case isGone && want.data == nil:
		case isGone && lifetime > 0 && time.Since(want.sentAt) > lifetime:
			delete(b.values, key)
		case err != nil:
			return fmt.Errorf("%s, with revision %d: %w", key, want.revision, err)
		case want.data == nil || hasExpired:
			return fmt.Errorf("%s is back, with revision %d", key, got.Revision())
		case got.Revision() != want.revision || !bytes.Equal(got.Value(), want.data):
			return fmt.Errorf("%s has revision %d, and %d was confirmed", key, got.Revision(), want.revision)
		}
	}
	return nil
}

// appLocks is a bucket whose keys all expire within seconds.
type appLocks struct{ *appBucket }

func (appLocks) empty(context.Context, *rand.Rand) error { return nil }

// appObjects stores, replaces and deletes objects.
type appObjects struct {
	*appStream
	store   jetstream.ObjectStore
	objects map[string][]byte // nil: deleted
}

func (w *world) newObjects(account string, config jetstream.ObjectStoreConfig) *appObjects {
	w.t.Helper()
	o := &appObjects{objects: map[string][]byte{}}
	w.mustCall(func(ctx context.Context) (err error) {
		o.store, err = w.programs.js[account].CreateObjectStore(ctx, config)
		return err
	})
	o.appStream = w.openStream(account, "OBJ_"+config.Bucket, "$O."+config.Bucket+".C.")
	return o
}

func (o *appObjects) step(ctx context.Context, random *rand.Rand) error {
	name := fmt.Sprint("object", random.IntN(6))
	if o.objects[name] != nil && random.IntN(3) == 0 {
		o.objects[name] = nil
		return call(ctx, func(ctx context.Context) error { return o.store.Delete(ctx, name) })
	}
	o.objects[name] = compressible(random, 1<<(8+random.IntN(11)))
	return call(ctx, func(ctx context.Context) error { return errorOf(o.store.PutBytes(ctx, name, o.objects[name])) })
}

func (o *appObjects) verify(ctx context.Context) error {
	for _, name := range slices.Sorted(maps.Keys(o.objects)) {
		limited, cancel := context.WithTimeout(ctx, 2*callTimeout)
		got, err := o.store.GetBytes(limited, name)
		cancel()
		switch want := o.objects[name]; {
		case want == nil && errors.Is(err, jetstream.ErrObjectNotFound):
		case err != nil:
			return fmt.Errorf("%s: %w", name, err)
		case !bytes.Equal(got, want):
			return fmt.Errorf("%s has %d bytes, which are not the %d that were confirmed", name, len(got), len(want))
		}
	}
	return nil
}
