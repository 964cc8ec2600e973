package PVE::Storage;

# A stand-in for Proxmox's module, which Debian lacks. Its functions take the same arguments, so that plugin.t also runs
# with the real one.

use v5.36;

use constant APIVER => 11;

my $plugin = 'PVE::Storage::Custom::CurvePlugin';

# Returns the settings of a disk's storage, its id, and the disk's name.
my sub look_up ($cfg, $volid) {
    my ($storeid, $volname) = split /:/, $volid;
    return ($cfg->{ids}{$storeid}, $storeid, $volname);
}

my sub call ($method, $cfg, $volid, @rest) {
    return $plugin->$method(look_up($cfg, $volid), @rest);
}

# Some methods take the id of the storage before its settings.
my sub call_by_id ($method, $cfg, $volid, @rest) {
    return $plugin->$method((look_up($cfg, $volid))[1, 0, 2], @rest);
}

my sub with_storage ($volid, $volname) {
    return ($volid =~ s/:.*/:/r) . $volname;
}

sub volume_size_info (@arguments) { return call('volume_size_info', @arguments) }
sub volume_resize (@arguments) { return call('volume_resize', @arguments) }
sub volume_snapshot (@arguments) { return call('volume_snapshot', @arguments) }
sub volume_rollback_is_possible (@arguments) { return call('volume_rollback_is_possible', @arguments) }
sub volume_snapshot_rollback (@arguments) { return call('volume_snapshot_rollback', @arguments) }
sub volume_snapshot_delete (@arguments) { return call('volume_snapshot_delete', @arguments) }
sub rename_volume (@arguments) { return call('rename_volume', @arguments) }
sub map_volume (@arguments) { return call_by_id('map_volume', @arguments) }
sub vdisk_free (@arguments) { return call_by_id('free_image', @arguments) }
sub vdisk_create_base ($cfg, $volid) { return with_storage($volid, call_by_id('create_base', $cfg, $volid)) }
sub vdisk_clone ($cfg, $volid, @rest) { return with_storage($volid, call('clone_image', $cfg, $volid, @rest)) }
sub activate_volumes ($cfg, $volids, @rest) { return map { call_by_id('activate_volume', $cfg, $_, @rest) } @$volids }
sub deactivate_volumes ($cfg, $volids, @rest) { return map { call_by_id('deactivate_volume', $cfg, $_, @rest) } @$volids }

sub vdisk_alloc ($cfg, $storeid, @rest) {
    return "$storeid:" . $plugin->alloc_image($storeid, $cfg->{ids}{$storeid}, @rest);
}

sub vdisk_list ($cfg, $storeid, @rest) {
    return { $storeid => $plugin->list_images($storeid, $cfg->{ids}{$storeid}, @rest) };
}

sub path ($cfg, $volid, @rest) {
    return $plugin->path((look_up($cfg, $volid))[0, 2, 1], @rest);
}

sub volume_has_feature ($cfg, $feature, $volid, @rest) {
    my ($scfg, @disk) = look_up($cfg, $volid);
    return $plugin->volume_has_feature($scfg, $feature, @disk, @rest);
}

sub volume_export ($cfg, $stream, $volid, @rest) {
    my ($scfg, $storeid, $volname) = look_up($cfg, $volid);
    return $plugin->volume_export($scfg, $storeid, $stream, $volname, @rest);
}

sub volume_import ($cfg, $stream, $volid, @rest) {
    my ($scfg, $storeid, $volname) = look_up($cfg, $volid);
    return $plugin->volume_import($scfg, $storeid, $stream, $volname, @rest);
}

sub storage_info ($cfg) {
    my %info;
    for my $storeid (keys $cfg->{ids}->%*) {
        my @storage = ($storeid, $cfg->{ids}{$storeid});
        $info{$storeid}->@{qw(total avail used active)} = eval { $plugin->activate_storage(@storage) && $plugin->status(@storage) };
        warn $@ if $@;
    }
    return \%info;
}

require CurvePlugin;

1;
