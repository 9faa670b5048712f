//! Tests adding and removing brokers.

use anyhow::{Result, ensure};

use super::under_load;
use crate::case::Verdict;
use crate::story::replicas::{GOES_ON_LIMIT, STABLE_LIMIT, status, wait_stable, wait_votes};
use crate::story::scale::{scale, wait_brokers};
use crate::wait;
use crate::world::{SHOP, World};

pub(super) fn scaled_up_and_down(world: &mut World) -> Result<Verdict> {
    under_load(world, "growth", |world, load| {
        scale(world, SHOP, 5)?;
        wait_votes(world, 5)?;
        // Replicas move a few at a time, and the cluster can look stable in between.
        wait::until_true("the replicas are spread", STABLE_LIMIT, || {
            let nodes = status(world, SHOP)?["nodes"].clone();
            let of_all = nodes.as_array().into_iter().flatten();
            let votes: Vec<i64> = of_all.filter_map(|node| node["votes"].as_i64()).collect();
            let most = votes.iter().max().copied().unwrap_or_default();
            let least = votes.iter().min().copied().unwrap_or_default();
            ensure!(
                votes.len() == 5 && least > 0 && most <= least + 2,
                "the replicas are not spread: {nodes}"
            );
            Ok(true)
        })?;
        wait_stable(world, SHOP)?;
        load.goes_on(world, GOES_ON_LIMIT)
    })?;
    under_load(world, "shrinking", |world, load| {
        scale(world, SHOP, 3)?;
        wait_brokers(world, SHOP, 3)?;
        load.goes_on(world, GOES_ON_LIMIT)
    })?;
    Ok(Verdict::Holds)
}
