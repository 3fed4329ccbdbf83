//! Tells the controllers which credentials this broker uses, for `status`.

use control_api::calls::ReportSecurity;
use control_api::client::ControlClient;
use control_api::ids::BrokerId;
use control_api::level::{ClusterLevel, Level};
use control_api::server_security::ServerSecurity;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHECK_PAUSE: Duration = Duration::from_millis(500);
/// A new leader has no reports.
const REPEAT_PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn run(
    client: Rc<ControlClient>,
    level: ClusterLevel,
    broker: BrokerId,
    only_audits: bool,
) {
    let mut reported = None;
    let mut due = Instant::now();
    loop {
        sleep(CHECK_PAUSE).await;
        let security = ServerSecurity {
            only_audits,
            ..client.credentials().describe()
        };
        let is_known = reported.as_ref() == Some(&security) && Instant::now() < due;
        if is_known || level.get() < Level::SAFE_DEFAULTS {
            continue;
        }
        let report = ReportSecurity {
            broker,
            security: security.clone(),
        };
        let result = client.call(report, REPEAT_PAUSE).await;
        reported = result.is_ok().then_some(security);
        due = Instant::now() + REPEAT_PAUSE;
    }
}
