//! What `status` says about the controllers' own disks.

use crate::control::answers::{Answers, TIME_MAX};
use control_api::client::ControlClient;
use control_api::inspection::{Inspected, Inspection};
use futures::future::join_all;

#[derive(Default)]
pub(crate) struct DiskFindings {
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

pub(crate) async fn find(client: &ControlClient, answers: &Answers) -> DiskFindings {
    let asking = answers.iter().map(async |(address, answer)| {
        let status = answer.as_ref().ok()?;
        match client.inspect(address, Inspection::Disk, TIME_MAX).await {
            Ok(Inspected::Disk(disk)) => Some((status.node, disk)),
            _ => None,
        }
    });
    let mut findings = DiskFindings::default();
    for (node, disk) in join_all(asking).await.into_iter().flatten() {
        if disk.is_blocked {
            findings.problems.push(format!(
                "disk full: controller {node} has used up its reserve, and waits for space"
            ));
        } else if disk.is_full {
            findings.warnings.push(format!(
                "disk full: controller {node} runs on its reserve, of which {} MiB are left",
                disk.reserve_bytes >> 20
            ));
        }
    }
    findings
}
