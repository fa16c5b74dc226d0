//! `tidelog cluster zone`: lists, adds and removes the zones that nodes may be in.

use serde_json::json;
use tidelog_client::{Client, ClusterInfo, NodeState};
use tidelog_wire::ids::NodeId;
use tidelog_wire::zones::instead_of;

use super::arguments::Zone;
use crate::error::Result;
use crate::output::{Output, or_dash, table};

pub(super) async fn run(zone: Zone, client: &Client, output: &Output) -> Result<()> {
    match zone {
        Zone::List => list(&client.admin().cluster().await?, output),
        Zone::Add { name } => {
            client.admin().add_zone(&name).await?;
            output.show(&format!("zone {name} is declared"), &json!({ "zone": name }));
        }
        Zone::Remove { name } => {
            let info = client.admin().cluster().await?;
            client.admin().remove_zone(&name).await?;
            let warning = (info.current && !info.zones.contains(&name)).then(|| {
                format!("there was no such zone: {}", instead_of(&name, &info.zones.into_iter().collect()))
            });
            output.show_with_warning(
                &format!("zone {name} is not declared"),
                json!({ "zone": name }),
                warning.as_deref(),
            );
        }
    }
    Ok(())
}

fn list(info: &ClusterInfo, output: &Output) {
    let nodes_in = |zone: Option<&str>| -> Vec<NodeId> {
        let members = info.nodes.iter().filter(|member| member.state != NodeState::Removed);
        members.filter(|member| member.info.zone.as_deref() == zone).map(|member| member.info.node).collect()
    };
    let row = |name: &str, nodes: &[NodeId]| {
        let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        vec![name.to_owned(), or_dash((!nodes.is_empty()).then(|| nodes.join(", ")))]
    };
    let zones: Vec<_> = info.zones.iter().map(|zone| (zone, nodes_in(Some(zone)))).collect();
    let without_zone = nodes_in(None);
    let others = (!without_zone.is_empty()).then(|| row("(no zone)", &without_zone));
    let text = table(&["zone", "nodes"], zones.iter().map(|(zone, nodes)| row(zone, nodes)).chain(others));
    let zones: Vec<_> = zones.iter().map(|(zone, nodes)| json!({ "name": zone, "nodes": nodes })).collect();
    let warning = (!info.current).then_some("no majority has confirmed this list, so it may be old");
    output.show_with_warning(&text, json!({ "zones": zones, "without_zone": without_zone }), warning);
}
