package objects

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7/pkg/lifecycle"

	"github.com/opencurve/curve-nbd/backend"
)

// archives are the storage classes whose objects cannot be read until they are retrieved.
var archives = []string{"GLACIER", "DEEP_ARCHIVE"}

// CheckLifecycle returns backend.ErrInvalid if a rule of the bucket deletes or archives objects of the store by their
// age, because the newest backup may need the oldest object. A bucket whose rules cannot be read passes.
func CheckLifecycle(ctx context.Context, s Store) error {
	b := bucketOf(s)
	if b == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, retentionTime)
	defer cancel()
	config, err := b.client().GetBucketLifecycle(ctx, b.name)
	if err != nil {
		return nil
	}
	for _, rule := range config.Rules {
		if takesAway(rule, strings.TrimPrefix(b.prefix+"/", "/")) {
			return fmt.Errorf("%w: the lifecycle rule %.100q of bucket %s expires or archives objects that new backups need: remove the rule, or limit it to another prefix", backend.ErrInvalid, rule.ID, b.name)
		}
	}
	return nil
}

// takesAway says whether a rule makes current objects below a prefix unreadable. Rules for tags do not apply, since
// backups have none.
func takesAway(rule lifecycle.Rule, prefix string) bool {
	filter := rule.RuleFilter
	ruled := rule.Prefix + filter.Prefix + filter.And.Prefix // a rule has one of them
	applies := rule.Status == "Enabled" && filter.Tag.IsEmpty() && len(filter.And.Tags) == 0 &&
		(strings.HasPrefix(prefix, ruled) || strings.HasPrefix(ruled, prefix))
	return applies && (!rule.Expiration.IsDaysNull() || !rule.Expiration.IsDateNull() || slices.Contains(archives, rule.Transition.StorageClass))
}
