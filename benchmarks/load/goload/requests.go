// The requests of a Kubernetes API server that take more than one line.

package main

import (
	"context"

	etcd "go.etcd.io/etcd/client/v3"
)

// writeIf performs write if the key was last modified at revision, and otherwise reads the key.
// It returns whether it wrote, and the revision of the write or else of the key.
func writeIf(ctx context.Context, client *etcd.Client, key string, revision int64, write etcd.Op) (bool, int64, error) {
	unchanged := etcd.Compare(etcd.ModRevision(key), "=", revision)
	response, err := client.Txn(ctx).If(unchanged).Then(write).Else(etcd.OpGet(key)).Commit()
	if err != nil {
		return false, revision, err
	}
	if response.Succeeded {
		return true, response.Header.Revision, nil
	}
	if found := response.Responses[0].GetResponseRange().Kvs; len(found) > 0 {
		return false, found[0].ModRevision, nil
	}
	return false, 0, nil
}

// readPages reads a prefix in pages, all at the revision of the first, and returns the number of
// keys. It calls afterFirst between the first two pages.
func readPages(ctx context.Context, client *etcd.Client, prefix string, size int, afterFirst func() error) (int, error) {
	next, end := prefix, etcd.WithRange(etcd.GetPrefixRangeEnd(prefix))
	for found, revision := 0, int64(0); ; {
		page, err := client.Get(ctx, next, end, etcd.WithLimit(int64(size)), etcd.WithRev(revision))
		if err != nil {
			return found, err
		}
		found += len(page.Kvs)
		if !page.More {
			return found, nil
		}
		if revision == 0 {
			revision = page.Header.Revision
			if err := afterFirst(); err != nil {
				return found, err
			}
		}
		next = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}
